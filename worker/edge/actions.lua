-- The actions that `haproxy.cfg` calls, as a Python `string.Template` that `config.py` fills in: a dollar sign is
-- written twice. Each thread has its own copy of the variables here.

local waiting = Map.new("waiting.map", Map._str)

-- The services that were reported to the worker during the current second.
local reported, reported_at = {}, 0

local function request_wake(service)
    if core.now().sec ~= reported_at then
        reported, reported_at = {}, core.now().sec
    end
    if not reported[service] then
        reported[service] = true
        local socket = core.tcp()
        socket:settimeout(1)
        if socket:connect("unix@$wake_socket") and socket:send(service .. "\n") then
            socket:receive("*l")
        end
        socket:close()
    end
end

-- When the next request may reach each service that has just woken. All at once would overflow a task's listen backlog.
local next_release_ms, threads = {}, nil

local function wait_for_turn(service)
    threads = threads or core.get_info().Nbthread
    local now = core.now()
    local now_ms = now.sec * 1000 + now.usec // 1000
    local turn_ms = next_release_ms[service] or 0
    if turn_ms < now_ms or turn_ms > now_ms + $wake_timeout_s * 1000 then  -- the latter if the clock was set back
        turn_ms = now_ms
    end
    next_release_ms[service] = turn_ms + 1000 * threads / $wake_clients_per_s
    if turn_ms >= now_ms + 1 then  -- HAProxy 3.0 spins on a sleep of no time, until its watchdog kills it
        core.msleep(math.floor(turn_ms - now_ms))
    end
end

core.register_action("wait_for_task", {"http-req"}, function(txn)
    local route, started = txn:get_var("txn.id"), core.now().sec
    local service, woken = waiting:lookup(route), nil
    while service do
        local scales_to_zero = service ~= "1"
        if core.now().sec > started + (scales_to_zero and $wake_timeout_s or $wait_s) then
            return
        elseif scales_to_zero then
            woken = service
            request_wake(service)
        end
        core.msleep(50)
        service = waiting:lookup(route)
    end
    if woken then
        wait_for_turn(woken)
    end
end)

local function ask_worker(question)
    local socket = core.tcp()
    socket:settimeout(10)
    local verdict = socket:connect("unix@$auth_socket") and socket:send(question) and socket:receive("*l")
    socket:close()
    return verdict or "unavailable"
end

core.register_action("check_password", {"http-req"}, function(txn)
    local verdict = ask_worker(txn:get_var("txn.users") .. " " .. txn:get_var("txn.login") .. "\n")
    txn:set_var("txn.checked", verdict)
    txn:set_var("txn.verdict", verdict)
end)

local trusted = Map.new("trusted.map", Map._ip)

-- Return the address in an entry of X-Forwarded-For, which may have a port, or nil if it has none.
local function parse_address(entry)
    local text = #entry <= 100 and entry:match("^%s*(%S+)%s*$$") or ""
    text = text:match("^%[(.+)%]:?%d*$$") or text:match("^([%d.]+):%d+$$") or text
    text = text:match("^::[Ff][Ff][Ff][Ff]:(%d+%..+)$$") or text
    return text:match("^%d+%.%d+%.%d+%.%d+$$") or text:match("^%x*:[%x:.]+$$")
end

core.register_action("join_forwarded_for", {"http-req"}, function(txn)
    txn.http:req_set_header("x-forwarded-for", table.concat(txn.http:req_get_headers()["x-forwarded-for"], ", ", 0))
end)

-- Each proxy appends the address of its own client, so the last entry that is not a trusted proxy is the client, and
-- the client may have made up those before it. If that entry is unreadable, the client stays unknown.
core.register_action("find_client", {"http-req"}, function(txn)
    local headers, entries = txn.http:req_get_headers()["x-forwarded-for"], {}
    for entry in (table.concat(headers, ",", 0) .. ","):gmatch("([^,]*),") do
        entries[#entries + 1] = entry
    end
    for index = #entries, 1, -1 do
        local address = parse_address(entries[index])
        if not address then
            return
        elseif index == 1 or not trusted:lookup(address) then
            txn:set_var("txn.client", address)
            return
        end
    end
end)

-- Put a stripped prefix back into a Location on the same host.
core.register_action("restore_prefix", {"http-res"}, function(txn)
    local location, prefix = txn.sf:res_fhdr("location"), txn:get_var("txn.prefix")
    local scheme, authority, target = location:match("^(%a*:?)//([^/?#]*)(.*)$$")
    local names_task_port = false
    if scheme then
        local host, port = authority:lower():match("^([^:]*):?(%d*)$$")
        local is_public = port == "" or authority == txn:get_var("txn.authority")
        names_task_port = not is_public and port == txn:get_var("txn.task_port")
        if host ~= txn:get_var("txn.host") or not (is_public or names_task_port) then
            return
        end
        target = target:sub(1, 1) == "/" and target or "/" .. target
    elseif location:sub(1, 1) == "/" then
        target = location
    else
        return
    end
    -- A task that honors X-Forwarded-Prefix has added the prefix itself. One that only appends a slash has not.
    local path = target:match("^[^?#]*")
    local lacks_prefix = path == txn:get_var("txn.path") .. "/" or (path .. "/"):sub(1, #prefix + 1) ~= prefix .. "/"
    if lacks_prefix or names_task_port then
        -- Without the scheme and port, which a task knows only from its own side, unless it asks for HTTPS.
        local is_upgrade = scheme == "https:" and txn:get_var("txn.scheme") == "http" and not names_task_port
        local origin = is_upgrade and "https://" .. authority or ""
        txn.http:res_set_header("location", origin .. (lacks_prefix and prefix or "") .. target)
    end
end)
