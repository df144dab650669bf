-- Authentication subrequests. subrequests.py puts the constants in front of this file.
-- The actions only set variables. The rules in access.py deny a request unless these report success.

-- Sends a request without a body. Returns the status and the headers, or nothing after an error.
local function exchange(address, lines)
  local socket = core.tcp()
  socket:settimeout(TIMEOUT)
  local status, headers
  local line = socket:connect(address) and socket:send(table.concat(lines, "\r\n") .. "\r\n\r\n") and socket:receive("*l")
  while line do
    if not status then
      status, headers = tonumber(line:match("^HTTP/1%.%d (%d%d%d)")) or 502, {}
    elseif line ~= "" then
      local name, value = line:match("^([^:]*):? *(.*)")
      name = name:lower()
      headers[name] = headers[name] or {}
      table.insert(headers[name], value)
    elseif status < 200 and status ~= 101 then
      status = nil -- The final response follows.
    else
      break
    end
    line = socket:receive("*l")
  end
  socket:close()
  if line then return status, headers end
end

local accepted, accepted_count = {}, 0

core.register_action("basic_auth", {"http-req"}, function(txn, passwords, _version)
  local credentials = txn.sf:req_fhdr("authorization")
  local key, status = passwords .. " " .. credentials, 200
  if credentials == "" or #credentials > CREDENTIAL_BYTES then
    status = 401
  elseif not accepted[key] then
    status = exchange(PASSWORDS, {"GET /" .. passwords .. " HTTP/1.1", "authorization: " .. credentials})
    if status == 200 then
      if accepted_count >= CACHE_ENTRIES then accepted, accepted_count = {}, 0 end
      accepted[key], accepted_count = true, accepted_count + 1
    end
  end
  txn:set_var("txn.basic", status or 503)
end, 2)

local not_copied = {}
for name in ([[connection content-length expect kubeforge-backend te transfer-encoding upgrade
               x-forwarded-method x-forwarded-uri x-original-method]]):gmatch("%S+") do
  not_copied[name] = true
end

core.register_action("external_auth", {"http-req"}, function(txn, backend, wanted)
  local lines = {
    "GET " .. txn.sf:pathq() .. " HTTP/1.1",
    "kubeforge-backend: " .. backend,
    "x-original-method: " .. txn.sf:method(),
    "content-length: 0",
  }
  for name, values in pairs(txn.http:req_get_headers()) do
    if not not_copied[name] then
      for index = 0, #values do table.insert(lines, name .. ": " .. values[index]) end
    end
  end
  local status, headers = exchange(FRONTEND, lines)
  if not status then return end
  local number = 0
  for name in wanted:gmatch("[^,]+") do
    number = number + 1
    if headers[name] then txn:set_var("txn.auth_header" .. number, table.concat(headers[name], ", ")) end
  end
  for index, cookie in ipairs(headers["set-cookie"] or {}) do txn:set_var("txn.auth_cookie" .. index, cookie) end
  txn:set_var("txn.auth_challenge", table.concat(headers["www-authenticate"] or {}, ", "))
  txn:set_var("txn.auth", status)
end, 2)
