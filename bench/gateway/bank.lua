-- SPDX-License-Identifier: Apache-2.0
-- The workload of `bank bench` for wrk: 50% deposits, 20% withdrawals and 30% transfers over 100,000 accounts.

function request()
  local account, amount, kind = math.random(0, 99999), math.random(1000), math.random(10)
  local path = "/v1/Branch/" .. account % 16
  if kind > 7 then
    local body = string.format('{"from":%d,"to":%d,"amount":%d}', account, math.random(0, 99999), amount)
    return wrk.format("POST", path .. "/Transfer", nil, body)
  end
  local body = string.format('{"account":%d,"amount":%d}', account, amount)
  return wrk.format("POST", path .. (kind > 5 and "/Withdraw" or "/Deposit"), nil, body)
end
