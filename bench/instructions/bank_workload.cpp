// SPDX-License-Identifier: Apache-2.0
#include "bank.hpp"
#include "bank_load.hpp"
#include "bench/instructions/workload.hpp"

namespace lockstep::bench {

/// Describes `bank bench` with its default options. The fill is long because a transfer from an empty account is
/// rejected without a call, which makes the early requests cheaper.
CountedWorkload bank_workload() {
  return {.application = application<bank::Branch>(),
          .request = bank::load,
          .fill_requests = 1'250'000,
          .counted_requests = 30'000};
}

}  // namespace lockstep::bench
