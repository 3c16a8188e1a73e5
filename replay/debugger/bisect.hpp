// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds where two nodes diverged, in three steps. First, their hash logs give the first differing checkpoint. Second,
/// each node's record of what its handlers wrote and sent (its "evidence") gives the first differing invocation and
/// bytes. Third, a replay from the last common snapshot maps those bytes to fields and source lines. The replay need
/// not compute the same value as either node.
///
/// Read-only and blocking. Only one call may run in a process at a time (see store_watch.hpp).

#include <array>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "lockstep/application.hpp"
#include "replay/core/actor_hashes.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/core/replica_pair.hpp"
#include "replay/debugger/value_difference.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"

namespace lockstep {

struct Bisection {
  enum class Cause {
    none,     ///< All common checkpoints are equal.
    journal,  ///< The nodes executed different records.
    handler,  ///< A handler computed different results from the same state and message.
    memory,   ///< The state changed, but not through a handler's tracked write.
    unknown,
    rebuild,  ///< A member was fenced when it rebuilt a hosted object, before any checkpoint could differ.
  };
  struct Side {
    std::string path = {};
    std::uint64_t node = 0;  ///< 0 if unknown.
    /// At the first checkpoint where the nodes differ, the local replay got the same hashes as this node.
    bool is_reproduced = false;
    std::string rebuild = {};  ///< For Cause::rebuild, the first change that differed on this node, if any.
  };
  /// The client's request that led to `invocation`. `type` and `actor` are empty if no input has the request any more.
  struct Request {
    std::uint64_t seq = 0;
    std::string type = {};
    std::string actor = {};
  };

  Cause cause = Cause::none;
  std::array<Side, 2> sides = {};
  /// The batches between the last equal checkpoint and the first differing one. `last` is 0 if none differs.
  BatchRange batches = {};
  std::vector<DifferingActor> actors = {};
  std::optional<InvocationInfo> invocation = {};  ///< The first invocation whose result differs.
  StringKey string_key = {};                      ///< Of the actor that ran `invocation`.
  std::optional<Request> request = {};            ///< Empty if a timer led to `invocation`.
  std::string actor = {};                         ///< The actor that `differences` refer to.
  std::string message_type = {};
  std::string message = {};  ///< The fields of the invocation's message as JSON, if known.
  ValueDifferences differences = {};
  /// The batch at whose end the values in `differences` were read. If 0, the values are those just after `invocation`,
  /// or just before it for Cause::memory.
  std::uint64_t values_at_batch = 0;
  std::vector<std::string> hosts_differ_in = {};
  std::vector<std::string> undetermined = {};  ///< Each entry says what the search could not determine, and why.
};

void to_json(nlohmann::json& out, const Bisection& found);

/// Finds where two nodes diverged. Each of `paths` is one node's data directory, or the diagnostic files that it saved
/// when it diverged (bundle.hpp). `opened` is the result of open_replica_pair() for them. `on_progress` receives the
/// sequence number that a replay has reached.
[[nodiscard]] Result<Bisection> bisect(const Application& application, const std::array<std::string, 2>& paths,
                                       Result<ReplicaPair> opened,
                                       const std::function<void(std::uint64_t seq)>& on_progress = {});

}  // namespace lockstep
