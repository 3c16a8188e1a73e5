// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets a cluster agree to skip an invocation. Raft cannot decide this, because halted members do not lead.
///
/// 1. The operator asks a member that is halted before the invocation. That member asks all others whether they have
///    executed it. If none has, the skip is decided.
/// 2. A member that learns of a decided skip stores it in a file and reopens, which replays the journal with the skip.
///    Members send their skips after each handshake, so a lagging or new member has them before it receives any batch.
/// 3. The next leader appends a skip record to the journal.
///
/// A member that has executed the invocation ignores step 2, but obeys the committed record. If that member has
/// recorded a state hash since the invocation, the replay does not match the hash and the member is fenced.
///
/// Runs on the replicator's thread. Only request() is thread-safe.

#include <atomic>
#include <cstdint>
#include <future>
#include <mutex>
#include <optional>
#include <set>
#include <string>

#include "consensus/engine.hpp"
#include "journal/repair/skips.hpp"
#include "runtime/cluster/run_state.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/sequencer/sequencer.hpp"

namespace lockstep::cluster {

class SkipAgreement final : public SkipHandler {
 public:
  struct Parts {
    const consensus::Engine& engine;
    BatchPool& pool;
    Sequencer& sequencer;
    PeerMesh& peers;
    Disk& disk;
    const std::string& directory;
    const Leadership& leadership;
    RunState& state;
    consensus::NodeId self;
  };

  SkipAgreement(const Parts& parts, Skips skips, const CrashHistory& history)
      : parts_(parts), skips_(std::move(skips)), history_(history) {}

  /// Proposes a skip. The result is ready in about a second. With `ignore_unreachable`, the answers of a majority of
  /// the voters suffice.
  [[nodiscard]] std::future<Result<void>> request(const InvocationId& id, bool ignore_unreachable);

  /// Advances a proposal and appends missing skip records. Returns the number of batches sealed.
  int poll();
  /// Reads the skip records up to batch `committed`. Call before passing that index to the executors.
  void note_committed(std::uint64_t committed);

  void on_connected(consensus::NodeId peer) override;
  void on_skip(consensus::NodeId peer, const SkipBody& body) override;

 private:
  struct Proposal {
    InvocationId id;
    bool ignore_unreachable = false;
    std::promise<Result<void>> outcome = {};
    std::uint64_t deadline_ms = 0;
    std::set<consensus::NodeId> agreed = {};
  };

  void begin_proposal();
  void count_answers();
  void end_proposal(Result<void> outcome);
  Result<void> adopt(const InvocationId& id);
  int append_records();
  [[nodiscard]] bool is_known(const InvocationId& id) const;
  [[nodiscard]] bool has_executed(const InvocationId& id) const;
  void send(consensus::NodeId peer, const InvocationId& id, SkipBody::Step step);

  Parts parts_;
  Skips skips_;
  CrashHistory history_;
  std::optional<Proposal> proposal_;
  std::uint64_t reopen_at_ms_ = UINT64_MAX;
  consensus::Term appended_term_ = 0;  // The term in which this member last appended the missing records.

  std::mutex mutex_;  // Guards `requested_`.
  std::optional<Proposal> requested_;
  std::atomic<bool> is_busy_{false};  // Set from request() until end_proposal(). Relaxed: the mutex orders the data.
};

}  // namespace lockstep::cluster
