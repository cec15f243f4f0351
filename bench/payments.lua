-- The requests that wrk sends for bench/payments.sh. Arguments: PAYMENT BATCH SEED SECONDS CONNECTIONS
local ffi = require("ffi")
ffi.cdef("int getpid(void); int kill(int process, int signal);")
local SIGINT = 2
local FOREVER_MS = 1e9

local kind, batch, seed, only_thread
local sent = 0

local function now()
  local file = io.open("/proc/uptime")
  local seconds = file:read("*n")
  file:close()
  return seconds
end

local function bits(count) return math.random(0, 2 ^ count - 1) end

local function uuid()
  return string.format("%08x-%04x-4%03x-%04x-%012x", bits(32), bits(16), bits(12), 0x8000 + bits(14), bits(48))
end

-- Returns the key of a new payment, and its JSON fields.
local function payment()
  sent = sent + 1
  local from = math.random(0, 9999)
  local to = (from + math.random(1, 9999)) % 10000
  local fields =
    string.format('"transfers":[{"ledger":"EUR","from":"customer:%d","to":"customer:%d","amount":"1.00"}]', from, to)
  if kind == "home" then
    return string.format("order-%d-%d@978:customer:%d", seed, sent, from), fields
  end
  if kind == "ordinary" then
    local texts = ',"reference":"INV-%d","metadata":{"order":"%d","merchant":"shop-%d","channel":"web"}'
    fields = fields .. string.format(texts, bits(31), bits(31), to)
  end
  return uuid(), fields
end

function request()
  if batch == 1 then
    local key, fields = payment()
    wrk.headers["Idempotency-Key"] = key
    return wrk.format("POST", "/v1/transactions", nil, "{" .. fields .. "}")
  end
  local items = {}
  for index = 1, batch do
    items[index] = string.format('{"id":"%s",%s}', payment())
  end
  return wrk.format("POST", "/v1/batch", nil, '{"transactions":[' .. table.concat(items, ",") .. "]}")
end

function init(arguments)
  kind = arguments[1]
  batch = tonumber(arguments[2])
  seed = tonumber(arguments[3])
  math.randomseed(seed)
  if batch == 1 then return end

  -- A batch has status 200 even if some of its payments fail.
  committed = 0
  function response(_, _, body) committed = committed + (body:match('"committed":(%d+)') or 0) end

  -- Wait for the last batches. If wrk abandoned them, their processor time would count, but not their payments.
  local deadline = now() + arguments[4]
  local busy_connections = tonumber(arguments[5])
  function delay()
    if now() < deadline then return 0 end
    busy_connections = busy_connections - 1
    if busy_connections == 0 then
      wrk.thread:stop()
      ffi.C.kill(ffi.C.getpid(), SIGINT)
    end
    return FOREVER_MS
  end
end

function setup(thread) only_thread = thread end

function done(summary, latency)
  local paid = only_thread:get("committed") or summary.requests - summary.errors.status
  local seconds = summary.duration / 1e6
  print(string.format("paid %d %f %.2f %.2f", paid, seconds, latency:percentile(50) / 1e3, latency:percentile(99) / 1e3))
end
