// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replays a range of batches, and measures each handler. The memory use does not depend on the length of the range.
///
/// All times are self times: a handler's time excludes that of the handlers that it invokes. It includes finding the
/// actor, and the commit or rollback, which a transaction charges to its first handler. It excludes the routing of the
/// output and the hashing at checkpoints. Queries are not in the journal, so they are not measured.

#include <cstdint>
#include <functional>
#include <nlohmann/json_fwd.hpp>
#include <string>
#include <vector>

#include "replay/core/data_directory.hpp"
#include "replay/core/replayer.hpp"
#include "replay/debugger/cpu_stopwatch.hpp"
#include "runtime/core/handler_list.hpp"

namespace lockstep {

struct ProfileOptions {
  Position after;  ///< The profile starts with the first batch that is not complete at this position.
  std::uint64_t last_batch = UINT64_MAX;
  std::function<void(std::uint64_t seq)> on_progress = {};
  CpuStopwatch::ReadClock read_clock = CpuStopwatch::read_system_clock;
};

struct HandlerProfile {
  ListedHandler handler;
  std::uint64_t invocations = 0;
  /// A refusal or trap in a transaction counts for the handler in which it began, and for the first handler.
  std::uint64_t refusals = 0;
  std::uint64_t traps = 0;
  /// The actor memory that the handler declared as written, in units of 16 bytes, even if it was rolled back. Each unit
  /// counts once in a transaction. Of the actor struct, only the units that changed count.
  std::uint64_t written_bytes = 0;
  std::uint64_t total_ns = 0;
  std::uint64_t p50_ns = 0;  ///< The percentiles are at most 0.8% too high.
  std::uint64_t p99_ns = 0;
  std::uint64_t max_ns = 0;
  InvocationId slowest = {};
  /// The saves of hosted objects that the handler made due, and its rebuilds after undone changes. `total_ns` includes
  /// their times. It excludes the first rebuild after the snapshot from which the replay starts.
  struct Work {
    std::uint64_t count = 0;
    std::uint64_t total_ns = 0;

    void add(const Work& other) {
      count += other.count;
      total_ns += other.total_ns;
    }
  };
  Work saves = {0, 0};
  Work rebuilds = {0, 0};
};

struct SlowInvocation {
  InvocationId id;
  std::string actor;  ///< Such as `bank.Branch/3`.
  ListedHandler handler;
  std::uint64_t self_ns = 0;
};

struct Profile {
  static constexpr std::size_t max_slowest = 5;

  std::uint32_t release = 0;
  Position from;  ///< Just before the first batch.
  Position to;
  std::vector<HandlerProfile> handlers = {};  ///< Those that ran, with the highest total time first.
  std::vector<SlowInvocation> slowest = {};   ///< The slowest first.
  Verification verification = {};

  [[nodiscard]] std::uint64_t invocations() const;
  [[nodiscard]] std::uint64_t total_ns() const;
};

void to_json(nlohmann::json& out, const Profile& profile);

/// Runs the handlers on the calling thread. The result refers to `application`.
[[nodiscard]] Result<Profile> profile_handlers(const DataDirectory& directory, const Application& application,
                                               const ProfileOptions& options);

}  // namespace lockstep
