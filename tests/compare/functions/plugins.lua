-- The plugin chain of plugins.ts, for nginx with Lua.

local cjson = require "cjson"
local cache = ngx.shared.cache
local M = {}

local function blocklist()
  if cache:get("blocked:" .. ngx.var.remote_addr) then return ngx.exit(403) end
end

local function session()
  local match = ngx.re.match(ngx.var.http_authorization or "", "^Bearer (.+)$", "jo")
  if not match then return ngx.exit(401) end
  local digest = ngx.encode_base64(ngx.hmac_sha1("pepper", match[1]))
  local json = cache:get(digest)
  if not json then
    json = cjson.encode({ id = "app", scopes = { "orders", "stock" }, tier = "pro" })
    cache:set(digest, json, 3600)
  end
  local user = cjson.decode(json)
  ngx.ctx.consumer = user
  ngx.req.clear_header("authorization")
  ngx.req.set_header("x-consumer-username", user.id)
  ngx.req.set_header("x-consumer-groups", table.concat(user.scopes, ", "))
end

local function region()
  local name = ngx.req.get_uri_args().region or ""
  if not ngx.re.find(name, "^[a-z]+$", "jo") then return ngx.exit(400) end
  ngx.req.set_header("x-req", name)
end

local function experiment()
  local match = ngx.re.match(ngx.var.http_cookie or "", "(?:^|; )group=([a-z]+)", "jo")
  ngx.ctx.group = match and match[1] or "control"
  ngx.req.set_header("x-group", ngx.ctx.group)
end

function M.request()
  blocklist()
  session()
  region()
  experiment()
end

function M.response()
  ngx.header["referrer-policy"] = "no-referrer"
  ngx.header["x-content-type-options"] = "nosniff"
  ngx.header["x-runtime"] = nil
  ngx.header["x-group"] = ngx.ctx.group
  if ngx.status == 403 then cache:incr("denials:" .. ngx.var.remote_addr, 1, 0, 300) end
end

return M
