// SPDX-License-Identifier: Apache-2.0
#include "bench/instructions/workload.hpp"
#include "examples/ledger/ledger_load.hpp"

namespace lockstep::bench {

ServedWorkload ledger_workload() {
  constexpr std::uint64_t batch = 1024;
  const auto request = [](std::uint64_t index, LoadCommand& command) {
    if (index < ledger::open_requests) return ledger::ask_to_open(index, command);
    ledger::ask_to_post(/*run=*/1, batch, index - ledger::open_requests, command);
  };
  return {.application = application<ledger::Ledger>(),
          .request = request,
          .setup_requests = ledger::open_requests,
          .batch = batch};
}

}  // namespace lockstep::bench
