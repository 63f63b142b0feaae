-- The actions for the options of routes, as a Python `string.Template`: a dollar sign is written twice. Each thread has
-- its own copy, so that they need no lock. `option_maps.py` describes the values that they get in variables.
--
-- HAProxy only logs an error in an action, and continues with the next rule. So an action sets or unsets a variable as
-- its last step, and a rule checks that variable.

local function fold(name)
    return (name:lower():gsub("%W", "-"))
end

-- Remove what could pass for one of the headers in `lines`: PHP and WSGI read `X_User` as `X-User`. Also remove their
-- names from `Connection`, or a task that is itself a proxy would drop the real headers.
local function remove_spellings(txn, lines)
    local ours, headers = {}, txn.http:req_get_headers()
    for name in lines:gmatch("([^:]+):[^\n]*\n") do
        ours[fold(name)] = true
    end
    for name in pairs(headers) do
        if ours[fold(name)] then
            txn.http:req_del_header(name)
        end
    end
    if headers.connection then
        txn.http:req_del_header("connection")
        for token in table.concat(headers.connection, ",", 0):gmatch("[^,%s]+") do
            if not ours[fold(token)] then
                txn.http:req_add_header("connection", token)
            end
        end
    end
end

local function set_request_headers(txn)
    local http, lines = txn.http, txn:get_var("txn.request_headers")
    if txn:get_var("txn.odd_headers") then
        remove_spellings(txn, lines)
    end
    for name, value in lines:gmatch("([^:]+):([^\n]*)\n") do
        if value == "" then
            http:req_del_header(name)
        else
            http:req_set_header(name, value)
        end
    end
    txn:unset_var("txn.request_headers")
end

core.register_action("set_request_headers", {"http-req"}, set_request_headers)

core.register_action("set_response_headers", {"http-res"}, function(txn)
    local http = txn.http
    for name, value in txn:get_var("txn.response_headers"):gmatch("([^:]+):([^\n]*)\n") do
        if value == "" then
            http:res_del_header(name)
        elseif name == "set-cookie" then
            http:res_add_header(name, value)
        else
            http:res_set_header(name, value)
        end
    end
    txn:unset_var("txn.response_headers")
end)

local function respond(txn, reply)
    for name, value in (txn:get_var("txn.response_headers") or ""):gmatch("([^:]+):([^\n]*)\n") do
        if value ~= "" and (name == "set-cookie" or not reply.headers[name]) then
            reply:add_header(name, value)
        end
    end
    txn:unset_var("txn.response_headers")
    txn:done(reply)
end

local options = Map.new("options.map", Map._str)

core.register_action("send_page", {"http-req"}, function(txn, status, kind, retry_after_s)
    local key = options:lookup(txn:get_var("txn.id") .. "/" .. kind .. "-page")
    local page = key and options:lookup(key)
    if page then
        local reply = txn:reply({status = tonumber(status), body = txn.sc:ub64dec(page)})
        reply:add_header("content-type", "text/html; charset=utf-8")
        reply:add_header("cache-control", "no-store")
        if retry_after_s ~= "-" then
            reply:add_header("retry-after", retry_after_s == "period" and txn:get_var("txn.rate_period") or retry_after_s)
        end
        respond(txn, reply)
    end
end, 3)

core.register_action("redirect_path", {"http-req"}, function(txn)
    local status, skip, target, fragment = txn:get_var("txn.redirect"):match("^(%d+) (%d*) ([^#]*)(.*)$$")
    if skip ~= "" then
        -- A browser would take `//evil.example` or `/\evil.example` for another site.
        target = (target .. txn:get_var("txn.path"):sub(tonumber(skip) + 1)):gsub("^/[/\\]+", "/")
    end
    local query = txn.sf:query()
    if query ~= "" then
        query = (target:find("?", 1, true) and "&" or "?") .. query
    end
    local reply = txn:reply({status = tonumber(status)})
    reply:add_header("location", (target == "" and "/" or target) .. query .. fragment)
    respond(txn, reply)
end)

-- HAProxy does not compress a response that has this header. A rule removes it again.
core.register_action("skip_compression", {"tcp-res"}, function(txn)
    txn.http:res_add_header("content-encoding", "identity")
    txn:set_var("txn.uncompressed", "1")
end)

-- Forward auth

local function set_of(words)
    local set = {}
    for word in words:gmatch("%S+") do
        set[word] = true
    end
    return set
end

local SENT_TO_AUTH = set_of("$auth_request_headers")
local NOT_FOR_CLIENT = set_of("connection content-length keep-alive trailer transfer-encoding upgrade x-swarmpy-auth")

-- This thread's idle connections to the frontend `forward_auth`. A new one costs more than the rest of a request.
local idle = {}
local MAX_IDLE_CONNECTIONS = 256

-- Before HAProxy 3.2, a socket's timeout runs from the last data that it received, and a new request does not restart
-- it. So a connection is reused only for a moment, and its timeout is longer by that moment.
local MAX_IDLE_S = 0.1

local function now_s()
    local now = core.now()
    return now.sec + now.usec / 1e6
end

local function take_idle_socket()
    while #idle > 0 do
        local connection = table.remove(idle)
        if now_s() - connection.since_s <= MAX_IDLE_S then
            return connection.socket
        end
        connection.socket:close()
    end
end

local function read_body(socket, headers)
    if headers["transfer-encoding"] then
        local chunks, size = {}, 0
        while true do
            local length = tonumber((socket:receive("*l") or ""):match("^%x+") or "", 16)
            size = size + (length or math.huge)
            local chunk = size <= $max_auth_body_bytes and socket:receive(length + 2)
            if not chunk or length == 0 then
                return chunk == "\r\n" and table.concat(chunks) or nil
            end
            chunks[#chunks + 1] = chunk:sub(1, length)
        end
    elseif headers["content-length"] then
        local length = tonumber(headers["content-length"][1])
        local body = length == 0 and "" or length <= $max_auth_body_bytes and socket:receive(length)
        return body and #body == length and body or nil
    end
    local body = socket:receive($max_auth_body_bytes + 1)
    return body and #body <= $max_auth_body_bytes and body or nil
end

-- Return the status and the headers of the next final response, or nil if it does not arrive whole.
local function read_head(socket)
    local status, headers = tonumber((socket:receive("*l") or ""):match("^HTTP/1%.%d (%d%d%d)")), {}
    while status do
        local line = socket:receive("*l")
        if line == "" then
            if status < 200 then
                return read_head(socket)
            end
            return status, headers
        end
        local name, value = (line or ""):match("^([^:]+): ?(.*)$$")
        if not name then
            return nil
        end
        headers[name] = headers[name] or {}
        table.insert(headers[name], value)
    end
end

-- Send a request, and return the status, headers and body of the response. The body is nil if it is too large.
local function ask_auth_service(request)
    local started_s, socket = now_s(), take_idle_socket()
    local is_reused = socket ~= nil
    if not is_reused then
        socket = core.tcp()
        socket:settimeout($auth_timeout_s + MAX_IDLE_S)
    end
    local status, headers
    if (is_reused or socket:connect("unix@$auth_socket")) and socket:send(request) then
        status, headers = read_head(socket)
    end
    if not status then
        socket:close()
        if is_reused and now_s() - started_s < 1 then  -- it was closed while it was idle
            return ask_auth_service(request)
        end
        return nil
    end
    local body = (status == 204 or status == 304) and "" or read_body(socket, headers)
    if body and not headers.connection and #idle < MAX_IDLE_CONNECTIONS then
        table.insert(idle, {socket = socket, since_s = now_s()})
    else
        socket:close()
    end
    return status, headers, body
end

local function auth_request(txn, route, authority, path)
    local fetch = txn.sf
    local host = txn:get_var("txn.host") .. (fetch:req_fhdr("host"):match(":%d+$$") or "")
    local lines = {
        "GET " .. path .. " HTTP/1.1",
        "host: " .. authority,
        "x-swarmpy-route: " .. route,
        "x-forwarded-method: " .. fetch:method(),
        "x-forwarded-proto: " .. txn:get_var("txn.scheme"),
        "x-forwarded-host: " .. host,
        "x-forwarded-uri: " .. fetch:pathq(),
        "x-forwarded-for: " .. (txn:get_var("txn.client") or fetch:src()),
    }
    for name, value in fetch:req_hdrs():gmatch("([^:]+): ([^\r]*)\r\n") do
        if SENT_TO_AUTH[name] then
            lines[#lines + 1] = name .. ": " .. value
        end
    end
    return table.concat(lines, "\r\n") .. "\r\n\r\n"
end

core.register_action("forward_auth", {"http-req"}, function(txn)
    local route, authority, path, copied = txn:get_var("txn.auth"):match("^(%S+) (%S+) (%S+) (.*)$$")
    local status, headers, body = ask_auth_service(auth_request(txn, route, authority, path))
    if not status or status >= 500 or not headers["x-swarmpy-auth"] then
        return
    elseif status >= 300 then
        local reply = txn:reply({status = status, body = body or ""})
        for name, values in pairs(headers) do
            for _, value in ipairs(NOT_FOR_CLIENT[name] and {} or values) do
                reply:add_header(name, value)
            end
        end
        return txn:done(reply)
    end
    if txn:get_var("txn.request_headers") then  -- they include the removal of unusual identity headers
        set_request_headers(txn)
    end
    for name in copied:gmatch("%S+") do
        local value = headers[name] and table.concat(headers[name], ", ")
        if value and value ~= "" then
            txn.http:req_set_header(name, value)
            if txn.sf:req_fhdr(name) == "" then  -- the request had no space for it
                return
            end
        end
    end
    if headers["set-cookie"] then  -- a renewed session
        local cookies = "set-cookie:" .. table.concat(headers["set-cookie"], "\nset-cookie:") .. "\n"
        txn:set_var("txn.response_headers", (txn:get_var("txn.response_headers") or "") .. cookies)
    end
    txn:set_var("txn.admitted", "1")
end)
