// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The document that a node serves at /status. Field names are the JSON keys, and an empty optional is omitted.
/// All functions are pure.

#include <cstdint>
#include <map>
#include <nlohmann/json_fwd.hpp>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "journal/format/history_break.hpp"
#include "runtime/core/conditions.hpp"

namespace lockstep {

struct NodeStatus {
  /// What this node knows about one member of its cluster.
  struct Member {
    std::uint64_t node = 0;
    std::string address = {};            ///< Peer address.
    std::string admin = {};              ///< HOST:PORT, as the member has announced it. Empty if it is unknown.
    std::string role = {};               ///< "voter", "learner" or "spare" (non-voting).
    std::optional<bool> connected = {};  ///< Empty for this node itself.
    bool clock_alarm = false;
    std::uint64_t diverged_at = 0;  ///< Batch at which the member's state differed from the majority, or 0.
    // Only the leader reports the remaining fields.
    bool behind = false;  ///< The member lacks a batch that was committed long ago.
    std::optional<std::uint64_t> durable_batch = {};
    std::optional<std::string> catch_up = {};  ///< "none", "running", "aborted" or "finished".
  };
  /// A snapshot that the node is receiving.
  struct Fetch {
    std::uint64_t batch = 0;
    std::uint64_t bytes = 0;
    std::uint64_t total_bytes = 0;
  };
  /// The gaps in the node's journal, and the one that it is fetching from its peers.
  struct Repair {
    std::uint64_t gaps = 0;
    std::uint64_t first_batch = 0;
    std::uint64_t last_batch = 0;
    std::uint64_t fetched_batches = 0;
    std::string activity = {};
  };
  struct Cluster {
    std::uint64_t node = 0;
    std::string name = {};
    std::string build = {};
    bool encrypted = false;
    std::string peers = {};  ///< The address at which the node listens for peers.
    std::string role = {};   ///< "follower", "candidate", "leader", "replaying" or "repairing".
    std::uint64_t term = 0;
    std::uint64_t leader = 0;  ///< 0 if unknown.
    bool stale = false;        ///< The node's replication thread has stopped updating these fields.
    bool lost_batches = false;
    bool accepts_requests = false;
    std::uint64_t last_batch = 0;
    std::uint64_t last_term = 0;  ///< The term of `last_batch`, or 0 if unknown.
    std::uint64_t durable_batch = 0;
    std::uint64_t committed_batch = 0;
    std::uint64_t applied_batch = 0;
    bool recovering = false;
    /// If not 0, the cluster may have lost acknowledged batches after this one.
    std::uint64_t resumed_after_batch = 0;
    bool installing = false;
    std::uint64_t transferring_to = 0;
    bool disk_full = false;
    std::vector<Member> members = {};
    std::vector<std::string> admin_members = {};  ///< The setting [admin] members.
    std::string public_key = {};                  ///< See MembershipKey. The admin server adds it.
    std::optional<Fetch> fetching = {};
    std::optional<Repair> repairing = {};
  };
  struct Clock {
    bool alarm = false;
    std::optional<std::int64_t> offset_ms = {};  ///< How far the node's clock is ahead of cluster time, once known.
  };
  /// The latest online upgrade.
  struct Upgrade {
    std::string phase = {};     ///< "idle", "rehearsing", "rehearsed", "migrating", "activating" or "abandoned".
    bool has_snapshot = false;  ///< The node can restart without the previous release.
    std::uint64_t attempt = 0;
    std::uint64_t term = 0;
    std::string plan = {};
    std::uint32_t expected_pause_ms = 0;
    std::string reason = {};
    std::optional<std::uint64_t> pause_ms = {};
    std::optional<std::uint64_t> expected_save_ms = {};
    std::vector<std::uint64_t> save_ms = {};
  };
  struct Fence {
    std::uint64_t at_batch = 0;
    std::string reason = {};  ///< See cluster::Fence::text().
  };
  struct Halt {
    std::string invocation = {};
    std::string description = {};
    std::uint64_t crashes = 0;
    std::string source = {};        ///< As in TrapReport.
    std::string skip_effect = {};   ///< What `recover skip` would do.
    std::string skip_warning = {};  ///< What it would not prevent.
  };

  struct Ban {
    std::string invocation = {};  ///< The one that started it.
    std::string description = {};
    std::string cause = "crash";  ///< Or "leak" or "rebuilds".
  };
  /// A stuck call, a stuck timer or a failed upgraded().
  struct StuckCall {
    std::optional<std::string> id = {};  ///< ACTOR/KEY#NUMBER, for `lockstep recover resolve`.
    std::string actor_type = {};
    std::string request = {};
    std::string handler = {};  ///< "answered", "failed", "on" for a timer, or "upgraded".
    std::string trap = {};
    std::uint32_t attempts = 0;
  };
  struct StuckCalls {
    std::uint64_t count = 0;
    std::vector<StuckCall> first = {};  ///< At most 100.
    std::uint64_t timers = 0;           ///< How many of `count` are timers.
    std::uint64_t upgrades = 0;         ///< How many of `count` are upgraded() handlers.
  };
  /// The messages from send() that one handler has lost to one kind of trap. The three names are "other" in the entry
  /// for those that did not fit in the list.
  struct Loss {
    std::string actor_type = {};  ///< Of the receiver.
    std::string message = {};
    std::string trap = {};
    std::uint64_t count = 0;
    std::string first_invocation = {};
    std::string latest_invocation = {};  ///< For `lockstep recover dismiss`.
    /// "ACTOR/KEY BODY" for the latest messages that this process has skipped. Empty without the admin token.
    std::vector<std::string> skipped = {};
  };
  struct Holder {
    std::string principal = {};  ///< Decimal, because many readers of JSON would round the number.
    std::uint64_t amount = 0;
  };
  /// The largest holders, in descending order, of "connections", "subscriptions", "sessions" and "reply_bytes".
  using Holders = std::map<std::string, std::vector<Holder>>;
  /// The recovery of a node that does not serve yet. Both numbers are 0 while it reads its journal and its snapshot.
  struct Replay {
    std::uint64_t seq = 0;
    std::uint64_t last_seq = 0;
  };

  std::string data = {};
  std::uint64_t replica = 0;
  std::uint64_t incarnation = 0;
  std::uint32_t release = 0;  ///< 0 while the node repairs its journal.
  std::string durability = {};
  std::string io = {};
  std::int32_t sqpoll_cpu = -1;
  bool registered_buffers = false;
  std::uint32_t perimeters = 0;
  std::uint32_t executors = 0;
  std::string threads = {};
  std::string listen = {};
  std::string ipc = {};
  std::string http = {};
  std::string resp = {};
  std::uint64_t batch_sealed = 0;
  std::uint64_t batch_executed = 0;
  Symptoms conditions = {};
  std::optional<std::string> rescue_directory = {};  ///< Where the node can save its state, once its files are gone.
  bool stalled = false;                              ///< The disk, the executors or a thread makes no progress.
  bool failed = false;
  std::optional<std::string> failure = {};
  bool disk_full = false;
  bool memory_full = false;
  bool journal_corrupt = false;
  Clock clock = {};
  Cluster cluster = {};
  std::optional<Upgrade> upgrade = {};
  std::optional<Fence> fenced = {};
  std::optional<HistoryBreak> last_break = {};
  std::optional<Halt> halted = {};
  std::optional<StuckCalls> stuck_calls = {};
  std::optional<std::uint64_t> waiting_actors = {};  ///< Their upgraded() is due. Unset if there are none.
  std::vector<std::string> stopped_links = {};       ///< The names of the other groups.
  std::optional<Replay> replaying = {};
  std::vector<std::string> skips = {};  ///< Describes the handlers of this build that were skipped in the last day.
  std::vector<Ban> bans = {};
  std::vector<Loss> losses = {};  ///< Those that no operator has dismissed, in the order of their first invocations.
  std::vector<std::string> alerts = {};  ///< Problems of the application that need an operator, each with a remedy.
  Holders holders = {};                  ///< Empty while all clients are anonymous.
  /// Principals, actor keys and the output of child processes were left out, because the request had no token.
  bool redacted = false;
};

/// Adds the keys that follow from the conditions: "live", "ready", "not_ready", "state" and "reason".
[[nodiscard]] std::string encode_status(const NodeStatus& status);

/// Adds the keys "conditions", "state" and "reason" to a JSON object.
void add_conditions(const Symptoms& symptoms, nlohmann::json& page);

/// A missing key keeps its default. Fails with ErrorCode::incomplete if the schema or the type of a value is wrong.
[[nodiscard]] Result<NodeStatus> decode_status(std::string_view text);

}  // namespace lockstep
