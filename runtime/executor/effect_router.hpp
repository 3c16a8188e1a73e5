// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Hashes and routes the output of one executor's handlers. Actor messages go to the executor that owns their target.
/// A reply goes to the shard that received the request (its origin), which stores the first reply and sends it to the
/// client's I/O thread. A request that no handler replies to gets an empty reply once its own messages are delivered.
///
/// Executors exchange messages in synchronized steps, called passes (see backlog.hpp). At the end of a pass, each
/// executor sends a PassReport to all others and waits for theirs, so all agree on whether another pass is needed.
/// Applications that send no actor messages skip this wait.
///
/// Frames for clients are written to the reply rings at once, but become visible only when the ReleaseGate allows it.
///
/// No call blocks. Output that cannot be routed yet is remembered, and must stay valid until flush() returns true.
/// Until then, the executor must not run a handler or add output. Executor thread only.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <tuple>
#include <vector>

#include "lockstep/detail/delivery.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/core/release_gate.hpp"
#include "runtime/executor/messages/actor_messages.hpp"
#include "runtime/executor/messages/backlog.hpp"
#include "runtime/executor/sessions/session_table.hpp"
#include "runtime/executor/shard.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

class EffectRouter {
 public:
  struct Options {
    std::uint32_t index = 0;
    const Placement* placement = &single_executor;
    bool has_sends = false;  ///< The application sends actor messages.
    MessageRings* message_rings = nullptr;
    std::vector<ByteRing*> replies = {};
    RouteFilter own_routes = {};
    ReleaseGate* gate = nullptr;  ///< If null, nothing is held back.
  };

  EffectRouter(const Options& options, const Genesis& genesis, SessionTable& sessions, Backlog& backlog);

  /// Separates the later frames from those that do not reflect `batch`.
  void begin_batch(std::uint64_t batch);

  /// Routes the output of the handler that ran in `shard` for `cause`. `stored` is the record of the request, if it
  /// is at hand.
  void route(std::span<const std::byte> effects, const Delivery& cause, Shard& shard, StoredReply* stored = nullptr);
  /// Like route(), for the first handler of a client's request. Also ensures that the request gets a reply.
  void route_request(std::span<const std::byte> effects, const Delivery& request, Shard& shard,
                     StoredReply* stored = nullptr);

  /// Routes the messages of `sender`, which a transaction has invoked. `cause` is the message of the transaction's
  /// first handler. Requires a single executor, for which this cannot block.
  void route_for_participant(std::span<const std::byte> sends, const Address& sender, Shard& shard,
                             const Delivery& cause);
  /// Tells the next route_request(), which must have no effects, that a later handler may still reply.
  void delay_empty_reply() { delays_empty_reply_ = true; }

  /// Sends a reply that is neither stored nor hashed, such as that of a query.
  void send_reply(const Recipient& to, std::uint64_t request, const EffectHeader& reply);
  /// Sends a frame that is not a handler's reply.
  void send_notice(const ReplyFrame& frame, const std::byte* payload = nullptr) { send(frame, payload); }
  /// Tells a client that its journaled request did not run, or that its reply is lost.
  void send_rejection(const Recipient& to, std::uint64_t request, wire::WireError error);

  /// Routes the remembered output. Returns false if some is left, because a ring is full or another executor is behind.
  [[nodiscard]] bool flush() { return !is_blocked_ || unblock(); }
  [[nodiscard]] bool is_flushed() const { return !is_blocked_; }
  /// Makes the routed messages visible to the other executors.
  void publish();
  /// Reports that another writer has added frames to the reply rings.
  void note_replies() { holds_replies_ = true; }
  /// Makes the frames of the released batches visible to the client I/O threads. Call whenever an executor has finished
  /// a batch.
  void release_replies() {
    if (holds_replies_) release_held();
  }
  /// Releases the running batch if its own frames fill a reply ring, because it could never finish otherwise.
  void release_overflow();
  /// Returns the batch that all executors must finish before release_replies() has more to do, or UINT64_MAX.
  [[nodiscard]] std::uint64_t awaited_batch() const { return holds_replies_ ? released_ + 1 : UINT64_MAX; }
  /// Moves the messages received from other executors into the local mailboxes.
  void take_inbound();

  /// Signals to all other executors that this one has finished sending. Returns false if a ring is full; retry later.
  [[nodiscard]] bool close_pass();
  /// Returns nullopt until all executors have called close_pass(). Then returns their merged reports.
  [[nodiscard]] std::optional<PassReport> finish_pass();
  /// Returns the messages of the previous pass, in delivery order. Call clear_received() before close_pass().
  [[nodiscard]] std::span<const Mailbox::Entry> received() const { return mailboxes_[(pass_ - 1) % 2].entries(); }
  void clear_received() { mailboxes_[(pass_ - 1) % 2].clear(); }

  /// Tells the origin of a deferred message that its request may still get a reply. Returns false if a ring is full.
  [[nodiscard]] bool report_deferred(const Envelope& deferred);
  /// A client's request whose handler sent messages and no reply.
  struct Waiting {
    Requester requester = {};
    std::uint64_t request = 0;
    std::uint32_t shard = 0;
    std::uint64_t seq = 0;
    bool is_answered = false;  ///< Used only for the request of a connection.
    friend auto operator<=>(const Waiting&, const Waiting&) = default;
  };
  /// Adds a running request from a snapshot.
  void restore_waiting(const Waiting& request) { waiting_.push_back(request); }
  /// Call at the end of a batch, when received() holds what all executors passed to report_deferred(). Appends to
  /// `unanswered` the requests that can no longer get a reply from a handler. Pass each to route_request(), with no
  /// effects.
  void take_unanswered(std::vector<Waiting>& unanswered);

  /// Returns a count that grows whenever blocked output is routed, or a ring is written or read between handlers.
  [[nodiscard]] std::uint64_t progress() const { return progress_; }

 private:
  /// The rings to and from another executor. `passes_closed` counts the passes that it has finished.
  struct Peer {
    ByteRing* inbound = nullptr;
    ByteRing* outbound = nullptr;
    std::uint64_t passes_closed = 0;
    PassReport reports[2] = {};  ///< The last two PassReports from the other executor. Pass N uses element N % 2.
  };
  struct UnsentFrame {
    ReplyFrame frame;
    const std::byte* payload;
    std::uint64_t seq;
  };
  struct UnroutedEffects {
    std::span<const std::byte> effects = {};
    Delivery cause = {};
    Shard* shard = nullptr;
  };

  [[nodiscard]] bool unblock();
  void block(std::span<const std::byte> effects, const Delivery& cause, Shard& shard);
  [[nodiscard]] bool put_reply(const EffectHeader& reply, const Delivery& cause, std::uint64_t hash,
                               StoredReply* stored);
  [[nodiscard]] bool put_message(const EffectHeader& effect, const Delivery& cause, std::uint32_t from);
  [[nodiscard]] std::byte* claim_message(std::uint32_t shard, std::uint64_t cause_seq, std::size_t bytes);
  void await_reply(const Delivery& request);
  void await_sessionless(const Waiting& request);
  void find_unanswered(std::vector<Waiting>& unanswered);
  void mark_answered(const Delivery& cause);
  void send(const ReplyFrame& frame, const std::byte* payload);
  void send_with_seq(const ReplyFrame& frame, const std::byte* payload, std::uint64_t seq);
  void send_to(const Recipient& to, const ReplyFrame& frame, const std::byte* payload);
  void send_or_block(const ReplyFrame& frame, const std::byte* payload, std::uint64_t seq);
  [[nodiscard]] bool try_send(const ReplyFrame& frame, const std::byte* payload, std::uint64_t seq);
  void count_unpublished();
  void release_held();
  [[nodiscard]] std::size_t ring_of(RouteId route) const;
  /// Returns the position of each reply ring at the start of `batch`.
  [[nodiscard]] std::uint64_t* starts_of(std::uint64_t batch) {
    return starts_.data() + (batch & lead_mask_) * options_.replies.size();
  }

  Options options_;
  std::uint32_t shards_;
  SessionTable& sessions_;
  Backlog& backlog_;
  std::vector<Peer> peers_;
  std::uint32_t unpublished_ = 0;
  std::uint64_t progress_ = 0;

  std::uint64_t batch_ = 0;  // The latest batch that this executor has begun.
  std::uint64_t released_ = 0;
  bool holds_replies_ = false;
  std::uint64_t lead_mask_;
  std::vector<std::uint64_t> starts_;

  bool delays_empty_reply_ = false;
  bool is_blocked_ = false;
  std::vector<UnsentFrame> unsent_;  // Precede unrouted_.
  UnroutedEffects unrouted_;

  std::vector<Waiting> waiting_;  // Deduplicated requests. Most have got their reply by the end of the batch.
  // The other requests, sorted by seq. They are not replicated, because their connections do not survive a restart.
  std::vector<Waiting> sessionless_;
  // Scratch space: the requester, number and shard of each request that has a deferred message.
  std::vector<std::tuple<Requester, std::uint64_t, std::uint32_t>> carried_over_;

  // Messages sent in pass n are buffered in mailbox n mod 2 and delivered in pass n + 1.
  std::uint64_t pass_ = 0;
  Mailbox mailboxes_[2];
  Mailbox* sending_ = &mailboxes_[0];
  std::size_t next_report_ = 0;
};

}  // namespace lockstep
