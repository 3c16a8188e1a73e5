// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The single-threaded client of the benchmark service, built on tools/load. It verifies every reply and exits on any
/// failure.

#include <cstdint>
#include <string>

#include "tools/load/load.hpp"

namespace lockstep::bench {

struct Load {
  std::uint32_t connections = 0;
  std::uint32_t depth = 0;
  std::uint64_t work_ns = 0;  ///< Simulated processing time per request.
  double rate = 0;            ///< Requests per second, or 0 to send as fast as replies arrive.
};

/// Returns a label such as "32 x 8, 1 us of work, 50,000/s": connections x pipeline depth, work per request, and rate.
[[nodiscard]] std::string load_name(const Load& load);

class LoadClient {
 public:
  /// Connects to 127.0.0.1.
  LoadClient(std::uint16_t port, const Load& load);

  /// Sends requests for `seconds`, then waits for the outstanding replies.
  [[nodiscard]] LoadResult run(double seconds);

 private:
  LoadOptions options_;
  LoadAdapters connections_;
};

}  // namespace lockstep::bench
