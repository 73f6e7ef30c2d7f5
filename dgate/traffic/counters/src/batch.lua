-- Applies one batch of a gateway. batch.rs describes the arguments and the reply.
-- Gateways of several releases share the keys, so their formats must stay.
local GATEWAY_TTL_MS = 10000
local SESSION_TTL_MS = 86400000
local MAX_TTL_MS = 3660 * 86400000
-- A gateway's copy of a count lags behind by the network delay.
local MAX_DELAY_SECONDS = 2
-- Each update consists of this many numbers and a row for the usage report.
local NUMBERS = 15

local time = redis.call('TIME')
local now = time[1] * 1e6 + time[2]
local gateways, session = KEYS[1], KEYS[2]
local gateway, number, confirmed = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])

local function whole(value)
  return string.format('%.0f', value)
end

local function exact(value)
  return string.format('%.17g', value)
end

-- The usage report needs commands that an older ACL lacks. Limits must keep working without them.
local report_error = ''
local function report_call(...)
  local reply = redis.pcall(...)
  if type(reply) == 'table' and reply.err then
    report_error = reply.err
    return false
  end
  return reply
end

-- Adds the usage in a gateway's storage to a quota's amount. The report records how much has been added, so that nothing
-- is added twice. Returns the amount and its inherited part, which is unknown for a count that release 3.3 has started.
local function inherit(report, report_ttl, id, amount, in_storage, known_inherited)
  local field = 'inherited:' .. id
  local recorded = tonumber(string.match(report_call('HGET', report, field) or '', '=(.+)$') or '')
  if amount > 0 and not recorded and not known_inherited then
    return amount
  end
  local before = math.max(recorded or 0, known_inherited or 0)
  local inherited = math.max(before, in_storage)
  if inherited ~= recorded then
    -- The value repeats the ID, because the documented ACL allows only HVALS.
    if not report_call('HSET', report, field, id .. '=' .. exact(inherited)) then
      return amount
    end
    redis.call('PEXPIRE', report, whole(report_ttl))
  end
  return math.max(amount, before) + (inherited - before), exact(inherited)
end

local function update(key, report_row, new_rate, floor, added, max, capacity, price, wanted, returned, known,
                      known_rate, fixed_ttl, report_index, report_ttl, in_storage, known_inherited)
  local stored = redis.call('GET', key)
  local amount, at, rate = string.match(stored or '', '^(%S+) (%S+) (%S+)$')
  amount, at, rate = tonumber(amount) or 0, tonumber(at) or now, tonumber(rate) or known_rate
  local before = math.max(0, amount - math.max(0, now - at) / 1e6 * rate)
  -- Restores an evicted count, even if another gateway has started it again from 0.
  if not stored then
    floor = math.max(floor, known)
  elseif rate == known_rate then
    floor = math.max(floor, known - rate * MAX_DELAY_SECONDS)
  end
  local report, reported = KEYS[report_index], 0
  if report then
    reported = tonumber(string.match(report_call('HGET', report, key:sub(-32)) or '0', '^%S+')) or 0
  end
  amount = math.max(before, floor, reported)
  local inherited
  if report and (report_row ~= '' or reported > 0 or in_storage > 0 or known_inherited) then
    amount, inherited = inherit(report, report_ttl, key:sub(-32), amount, in_storage, known_inherited)
  end
  amount = math.max(amount, in_storage)
  amount = math.max(amount, math.min(amount + added, max))
  amount = math.max(0, amount - returned * price)
  local tokens = math.max(0, math.min(wanted, math.floor((capacity - amount) / price)))
  amount = amount + tokens * price
  new_rate = new_rate or rate
  -- After the clock was set back, the amount falls from the new time on.
  if (amount > 0 or before > 0) and (amount ~= before or new_rate ~= rate or at > now) then
    local ttl = fixed_ttl or math.min(amount / new_rate * 1000 + 1000, MAX_TTL_MS)
    redis.call('SET', key, exact(amount) .. ' ' .. whole(now) .. ' ' .. exact(new_rate), 'PX', whole(ttl))
  end
  local created
  if report and report_row ~= '' then
    -- A new creation time tells each gateway that the hash was evicted.
    created = report_call('HGET', report, 'created')
    if amount > reported or not created then
      created = created or whole(now)
      if not report_call('HSET', report, key:sub(-32), exact(amount) .. ' ' .. report_row, 'created', created) then
        created = nil
      end
      redis.call('PEXPIRE', report, whole(report_ttl))
    end
  elseif reported > 0 and amount > reported then
    -- A gateway that has not charged the account has no row of its own.
    local row = string.match(report_call('HGET', report, key:sub(-32)), ' .*')
    report_call('HSET', report, key:sub(-32), exact(amount) .. row)
  end
  return { exact(amount), exact(new_rate), whole(tokens), created or '0', inherited or false }
end

local newest, applied = string.match(redis.call('GET', session) or '', '^(%d+) (%d+)$')
newest, applied = tonumber(newest) or 0, tonumber(applied) or 0
if number <= newest then
  return redis.error_reply('ERR a later batch has replaced this one')
end
local applies = #KEYS > 2 and applied >= confirmed
-- A full or read-only server refuses this first write, and so the whole batch.
redis.call('SET', session, whole(number) .. ' ' .. whole(applies and number or applied), 'PX', SESSION_TTL_MS)
redis.call('ZADD', gateways, whole(now), gateway)
redis.call('PEXPIRE', gateways, GATEWAY_TTL_MS)
redis.call('ZREMRANGEBYSCORE', gateways, '-inf', whole(now - GATEWAY_TTL_MS * 1000))

local results = {}
if applies then
  for index = 1, (#ARGV - 3) / (NUMBERS + 1) do
    local offset = 3 + (index - 1) * (NUMBERS + 1)
    local numbers = {}
    for field = 1, NUMBERS do
      numbers[field] = tonumber(ARGV[offset + field])
    end
    results[index] = update(KEYS[index + 2], ARGV[offset + NUMBERS + 1], unpack(numbers, 1, NUMBERS))
  end
end
return { applied, redis.call('ZCARD', gateways), results, report_error, newest }
