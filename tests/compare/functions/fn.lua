-- The benchmark functions for nginx with Lua.

local cjson = require "cjson"
local M = {}

local function json(value)
  local body = cjson.encode(value)
  ngx.header["Content-Type"] = "application/json"
  ngx.header["Content-Length"] = #body
  ngx.print(body)
end

function M.hello()
  json({ message = "hello" })
end

function M.request()
  ngx.req.set_header("X-Req", "1")
end

function M.response()
  ngx.header["X-Res"] = "1"
end

function M.compute()
  ngx.req.read_body()
  local list = {}
  for i, x in ipairs(cjson.decode(ngx.req.get_body_data()).items) do
    list[i] = { id = x.id, w = x.v * 2 }
  end
  table.sort(list, function(a, b) return a.w < b.w end)
  json({ count = #list, items = list })
end

function M.fetch()
  local data = cjson.decode(ngx.location.capture("/hello").body)
  data.merged = true
  json(data)
end

return M
