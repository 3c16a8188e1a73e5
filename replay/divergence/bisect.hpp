// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds where two nodes diverged. Their hash logs give the first differing checkpoint. Their evidence gives the first
/// differing invocation and the bytes that each node wrote. A replay from the last common snapshot maps those bytes to
/// fields and source lines. The replay need not reproduce either node's value.
///
/// Read-only and blocking. Only one call may run in a process at a time (see store_watch.hpp).

#include <array>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "lockstep/application.hpp"
#include "replay/divergence/actor_hashes.hpp"
#include "replay/divergence/replica_pair.hpp"
#include "replay/divergence/value_differences.hpp"

namespace lockstep {

struct Bisection {
  enum class Cause {
    none,     ///< All common checkpoints are equal.
    journal,  ///< The nodes executed different records.
    handler,  ///< A handler computed different results from the same state and message.
    memory,   ///< The state changed without a recorded write.
    unknown,
  };
  struct Side {
    std::string path = {};
    std::uint64_t node = 0;      ///< 0 if unknown.
    bool is_reproduced = false;  ///< The replay computed this node's hashes at the first differing checkpoint.
  };

  Cause cause = Cause::none;
  std::array<Side, 2> sides = {};
  BatchRange batches = {};  ///< From the last equal checkpoint to the first differing one, which is 0 if there is none.
  std::vector<DifferingActor> actors = {};
  std::optional<InvocationInfo> invocation = {};  ///< The first invocation whose result differs.
  std::string actor = {};                         ///< The actor of `invocation`, or else that of `differences`.
  std::string message_type = {};
  std::string message = {};  ///< The fields of the invocation's message as JSON, if known.
  ValueDifferences differences = {};
  /// If not 0, the fields in `differences` have their values at the end of this batch. Otherwise they have their values
  /// after the invocation, or before it for Cause::memory.
  std::uint64_t values_at_batch = 0;
  std::vector<std::string> hosts_differ_in = {};
  std::vector<std::string> undetermined = {};  ///< Each entry names a fact that is unknown, and the reason.
};

void to_json(nlohmann::json& out, const Bisection& found);

/// `paths` are bundles or data directories, but `remote` replaces the second if it is given.
/// `on_progress` receives the sequence number that a replay has reached.
[[nodiscard]] Result<Bisection> bisect(const Application& application, const std::array<std::string, 2>& paths,
                                       std::optional<RemoteBundle> remote,
                                       const std::function<void(std::uint64_t seq)>& on_progress = {});

}  // namespace lockstep
