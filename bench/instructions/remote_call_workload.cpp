// SPDX-License-Identifier: Apache-2.0
/// Transfers to another group. One executor plays both groups, so the count is the sum of their work.

#include "bench/instructions/workload.hpp"
#include "regions.hpp"

namespace lockstep::bench {

CountedWorkload remote_call_workload() {
  constexpr std::uint64_t accounts = 2000;
  const auto request = [](std::uint64_t index, LoadCommand& command) {
    const std::uint64_t random = random_at(index);
    const std::uint64_t payer = (index < accounts ? index : random) % accounts;
    const auto branch = ref<regions::Branch>(payer % regions::branches);
    if (index < accounts) return command.ask<regions::Deposit>(branch, payer, 1'000'000U);
    command.ask<regions::Transfer>(branch, payer, "eu", (random >> 20U) % accounts, 1U);
  };
  return {.application = application<regions::Branch, regions::Link>(),
          .request = request,
          .fill_requests = 5 * accounts,
          .counted_requests = 30'000,
          .group = "eu"};
}

}  // namespace lockstep::bench
