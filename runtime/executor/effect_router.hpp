// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Routes the output of one executor's handlers: replies go to the client I/O threads, and actor messages go to the
/// executor that owns the target actor. It also receives the other executors' messages.
///
/// Executors exchange messages in synchronized steps, called passes (see backlog.hpp). At the end of a pass, each
/// executor sends a PassReport to all others and waits for theirs, so all agree on whether another pass is needed.
/// Applications that send no actor messages skip this barrier.
///
/// No call blocks. Executor thread only.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "runtime/core/genesis.hpp"
#include "runtime/executor/actor_messages.hpp"
#include "runtime/executor/backlog.hpp"
#include "runtime/executor/session_manager.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

class EffectRouter {
 public:
  struct Options {
    std::uint32_t index = 0;
    std::uint32_t executors = 1;
    bool has_sends = false;  ///< The application sends actor messages.
    MessageRings* message_rings = nullptr;
    std::vector<ByteRing*> replies = {};
  };

  /// Replies and actor messages that are waiting to be sent.
  struct Outbox {
    std::span<const std::byte> effects = {};
    std::uint32_t shard = 0;  ///< Shard that produced the effects.
  };

  EffectRouter(const Options& options, const Genesis& genesis, SessionManager& session_manager, Backlog& backlog);

  /// Queues effects, which must stay valid until flush() returns true. The previous effects must have been flushed.
  void post(const Outbox& outbox) { outbox_ = outbox; }
  /// Delivers the posted effects. Returns false if a ring is full; the caller must retry.
  [[nodiscard]] bool flush();
  [[nodiscard]] bool is_flushed() const { return outbox_.effects.empty(); }
  /// Makes the delivered effects visible to other threads.
  void publish();
  /// Moves the messages received from other executors into the local mailboxes.
  void take_inbound();

  /// Signals to all other executors that this one has finished sending. Returns false if a ring is full; retry later.
  [[nodiscard]] bool close_pass();
  /// Returns nullopt until all executors have called close_pass(). Then returns their merged reports.
  [[nodiscard]] std::optional<PassReport> finish_pass();
  /// Returns the actor messages that arrived in the last exchange between executors (the previous pass), in delivery
  /// order. Call clear_received() before close_pass().
  [[nodiscard]] std::span<const Mailbox::Entry> received() const { return mailboxes_[(pass_ - 1) % 2].entries(); }
  void clear_received() { mailboxes_[(pass_ - 1) % 2].clear(); }

  /// Returns a count of the replies, actor messages and PassReports sent or received. A change shows progress.
  [[nodiscard]] std::uint64_t progress() const { return progress_; }

 private:
  /// The rings to and from another executor. Executors exchange actor messages in steps called passes (see
  /// backlog.hpp). `passes_closed` counts the passes that the other executor has finished.
  struct Peer {
    ByteRing* inbound = nullptr;
    ByteRing* outbound = nullptr;
    std::uint64_t passes_closed = 0;
    PassReport reports[2] = {};  ///< The last two PassReports from the other executor. Pass N uses element N % 2.
  };

  [[nodiscard]] bool put(const EffectHeader& effect);
  [[nodiscard]] bool put_session_reply(const EffectHeader& effect);
  [[nodiscard]] bool put_frame(const SessionManager::Recipient& to, const EffectHeader& effect);
  [[nodiscard]] bool put_message(const EffectHeader& effect);

  Options options_;
  std::uint32_t shards_;
  SessionManager& session_manager_;
  Backlog& backlog_;
  std::vector<Peer> peers_;
  Outbox outbox_;
  std::uint32_t unpublished_ = 0;
  std::uint64_t progress_ = 0;

  // Number of the current pass, that is, of message exchanges between the executors (see backlog.hpp). Messages sent in
  // pass n are buffered in mailbox n mod 2 and delivered in pass n + 1.
  std::uint64_t pass_ = 0;
  Mailbox mailboxes_[2] = {Mailbox(shards_), Mailbox(shards_)};
  std::size_t next_report_ = 0;
};

}  // namespace lockstep
