// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs transactions against a fresh runtime. In an open loop, transaction n is scheduled at start + n / rate, and
/// latency is measured from that time. In a closed loop, a fixed number are in flight, each timed from when it is sent.
///
/// The sender is pinned to the first allowed CPU. The program exits unless every transaction gets exactly one reply and
/// the final balances match a sequential run.

#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "base/histogram.hpp"
#include "bench/actors/actor_runtime.hpp"

namespace lockstep::bench {

struct Contestant {
  std::string name;
  std::function<std::unique_ptr<ActorRuntime>(Replies&)> make;
  unsigned actors = 1;  ///< Transaction n goes to actor n % actors.
};

struct LoadPlan {
  double rate_per_s = 0;     ///< Transactions per second, or 0 to send as fast as `window` allows.
  std::uint64_t window = 0;  ///< Maximum transactions in flight. Applies only if rate_per_s is 0.
  double seconds = 0;        ///< Time spent sending.
};

struct LoadRun {
  Histogram latency_ns;
  double replies_per_s = 0;  ///< Average throughput from the end of warm-up to the last reply.
  bool overloaded = false;   ///< Sending took at least 25% longer than scheduled.
};

[[nodiscard]] LoadRun run_load(const Contestant& contestant, const LoadPlan& plan, double ticks_per_ns);

}  // namespace lockstep::bench
