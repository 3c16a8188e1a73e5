// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Builds a causal tree for a request or timer firing: the tree of all handler invocations that it caused. The tree
/// follows actor messages, the answers and failures of calls, and their retries, even into later batches and into
/// the journals of other groups.

#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "lockstep/application.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/core/replayer.hpp"
#include "replay/debugger/cpu_stopwatch.hpp"
#include "replay/debugger/invocation_record.hpp"
#include "replay/debugger/timer_origin.hpp"

namespace lockstep {

struct TracedInvocation {
  /// The least duration that a timeline shows, and the gap that it leaves between two transactions.
  static constexpr std::int64_t min_drawn_ns = 10;

  InvocationRecord record;
  std::size_t parent = 0;  ///< Index in the tree. The root is its own parent.
  /// Where a timeline draws the invocation: at its timestamp, or later if it would overlap the previous invocation.
  /// An invoked handler is drawn at its place within its transaction.
  std::int64_t start_ns = 0;
  std::string group = {};  ///< Empty for the group in which the trace starts.
  std::string note = {};   ///< Says why the trace does not follow the invocation's LinkEntry.
};

/// An invocation and the invocations that it caused.
struct CausalTree {
  std::vector<TracedInvocation> invocations;  ///< Starts with the root. Each invocation follows its parent.
  /// Number of messages and retries that are missing because the journal ended or the tree reached its size limit.
  std::uint64_t pending = 0;
  bool is_truncated = false;   ///< The tree reached TraceOptions::max_invocations.
  bool is_runaway = false;     ///< The cascade exceeded Limits::cascade_bytes.
  std::int64_t origin_ns = 0;  ///< The timestamp of the first invocation in all trees of the trace.
  /// For the trace of one timer firing: the request that led to the setting of the timer, or else a note on what did.
  std::optional<std::uint64_t> setter_seq = {};
  std::string setter_note = {};

  [[nodiscard]] const InvocationRecord& root() const { return invocations.front().record; }
  /// Draws the tree, with at most `max_changes` field changes for each invocation.
  [[nodiscard]] std::string text(std::size_t max_changes) const;
};

void to_json(nlohmann::json& out, const CausalTree& tree);

struct TraceOptions {
  /// What to trace: a journal position, or a range A..B that excludes B. A range selects every request and timer firing
  /// in it.
  std::string target;
  /// Also follows the timers that the traced handlers set, for this many firings. Must be 0 if `target` is a range.
  std::uint64_t timer_firings = 0;
  std::uint64_t max_invocations = 10'000;      ///< Maximum handler calls traced per request or timer firing.
  bool ignore_mismatch = false;                ///< Continues after the replay has diverged from the recorded hashes.
  std::optional<Position> resumes_after = {};  ///< If set, replaces the start of the range.
  std::function<void(std::uint64_t seq)> on_progress = {};
  /// Finds the origin of a timer that was pending when the traced release began. May be empty.
  std::function<std::optional<TimerOrigin>(const TimerName&)> find_earlier_origin = {};
  /// If set, the trace continues this replay instead of loading a snapshot. The replay must be of the same directory,
  /// and be paused before the target's batch.
  Replayer* paused = nullptr;
  /// The other groups, by the names that their links have. `target` must then not be a range.
  std::map<std::string, const DataDirectory*> groups = {};
  CpuStopwatch::ReadClock read_clock = CpuStopwatch::read_system_clock;
};

struct TraceSummary {
  std::uint64_t trees = 0;
  std::uint64_t invocations = 0;
  std::string note = {};                     ///< Explains why no handler ran, or that the trace stopped at an upgrade.
  std::optional<InvocationId> skipped = {};  ///< The target, if `note` describes its skip.
  Verification verification = {};
};

/// Returns the positions before the first and after the last request or timer firing that `options.target` selects.
[[nodiscard]] Result<std::pair<Position, Position>> traced_range(const DataDirectory& directory,
                                                                 const TraceOptions& options);

/// Passes `receive` one tree of handler calls for each traced request or timer. If the replay diverges from the node's
/// recorded hashes, omits the trees that end after the last matching hash.
[[nodiscard]] Result<TraceSummary> trace(const DataDirectory& directory, const Application& application,
                                         const TraceOptions& options,
                                         const std::function<void(const CausalTree&)>& receive);

void to_json(nlohmann::json& out, const TraceSummary& summary);

/// Converts causal trees to the Chrome Trace Event Format, which https://ui.perfetto.dev opens. Each actor is a thread,
/// each invocation is a slice, and each message or timer is a flow. Times count from CausalTree::origin_ns, because
/// the format's floating-point microseconds cannot hold a Unix time to the nanosecond. Not thread-safe.
class PerfettoEvents {
 public:
  /// `receive` gets the elements of the file's `traceEvents` array.
  explicit PerfettoEvents(std::function<void(const nlohmann::json&)> receive) : receive_(std::move(receive)) {}

  void add(const CausalTree& tree);

 private:
  void emit(const TracedInvocation& invocation, nlohmann::json event);

  std::function<void(const nlohmann::json&)> receive_;
  std::map<std::pair<std::string, Address>, std::size_t> threads_;
  std::int64_t origin_ns_ = 0;
};

}  // namespace lockstep
