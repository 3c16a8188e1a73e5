// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the invocations that changed one value. Checking an invocation that does not change the value takes only a few
/// comparisons. For a value in a hosted object, each change of that object takes a save (hosted_tracker.hpp).

#include <deque>
#include <functional>

#include "lockstep/application.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/core/replayer.hpp"
#include "replay/debugger/change_tracker.hpp"
#include "replay/debugger/invocation_record.hpp"
#include "runtime/crash/symbolizer.hpp"

namespace lockstep {

struct BlameOptions {
  ActorPath path;
  std::optional<Position> from = {};  ///< Lists the changes after this position. The default is the first position.
  std::optional<Position> to = {};    ///< The default is the end of the journal.
  bool ignore_mismatch = false;       ///< Continues after the replay has diverged from the recorded hashes.
  std::function<void(std::uint64_t seq)> on_progress = {};
};

/// The client request or timer firing that caused an invocation, directly or through actor messages.
struct BlameCause {
  /// The actor that received the request or timer. This field and `message` are empty if that happened before the
  /// replayed part of the journal.
  std::string actor = {};
  DecodedMessage message = {};
  std::optional<InvocationId> firing = {};  ///< The invocation in which the timer fired, if a timer is the cause.
  /// The invocation that set the timer. Known only if the timer belongs to the actor at BlameOptions::path.
  std::optional<InvocationId> setter = {};
};

struct BlameEntry {
  /// The invocation that changed the value at BlameOptions::path. The record lists only the changes to that value, and
  /// omits the parent, timers, log lines and digest.
  InvocationRecord invocation;
  BlameCause cause;
  std::vector<WrittenRange> places = {};  ///< Where the changed values are in the actor's arena.
  std::vector<SourceFrame> stores = {};   ///< The code that wrote them. Set by find_source_lines().
  std::string no_line_reason = {};        ///< Why that function found no code for a change in a hosted object.

  /// Returns the entry as lines of text, with at most `max_changes` field changes.
  [[nodiscard]] std::string text(std::size_t max_changes) const;
};

struct BlameSummary {
  Position from;
  Position to;
  std::uint64_t entries = 0;
  bool actor_existed = false;
  std::optional<std::string> value = {};  ///< The text of the value at `to`, if the value exists.
  Verification verification = {};
  bool follows_migration = false;               ///< True if `from` is the first state after an upgrade.
  std::optional<std::string> first_value = {};  ///< The text of the value at `from`, if the value exists.
  /// What saves of hosted objects have changed after the actor's last handler. No entry lists these changes.
  std::vector<FieldChange> later_changes = {};
  bool is_partial = false;   ///< True if blame_newest() did not search the start of the range.
  bool is_withheld = false;  ///< True if a hash mismatch has hidden the last changes, and so the last value.
  std::uint64_t last_changed_batch = 0;  ///< The batch of the last entry, or 0.

  /// Returns true if the node's hashes cover each change, although the end of the range may have no hash yet.
  [[nodiscard]] bool are_changes_confirmed() const;
  /// Continues this summary with that of a later part of the range.
  void extend(const BlameSummary& later);
};

/// Passes each change to `receive`, oldest first. If the replay diverges from the recorded state hashes, omits the
/// changes after the last hash that matched.
[[nodiscard]] Result<BlameSummary> blame(const DataDirectory& directory, const Application& application,
                                         const BlameOptions& options,
                                         const std::function<void(const BlameEntry&)>& receive);

/// Sets `newest` to the last `count` changes, oldest first. For a value with hosted objects, searches ever longer ends
/// of the range, and the summary describes the last of those.
[[nodiscard]] Result<BlameSummary> blame_newest(const DataDirectory& directory, const Application& application,
                                                BlameOptions options, std::uint64_t count,
                                                std::deque<BlameEntry>& newest);

/// Replays the batches of `entries` again, to set their `stores`. The entries must come from blame(), oldest first. See
/// store_watch.hpp for the side effects on the process.
[[nodiscard]] Result<void> find_source_lines(const DataDirectory& directory, const Application& application,
                                             const BlameOptions& options, std::deque<BlameEntry>& entries);

void to_json(nlohmann::json& out, const BlameEntry& entry);
void to_json(nlohmann::json& out, const BlameSummary& summary);

}  // namespace lockstep
