// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Validates decoded client messages and forwards them. A request is copied once and then verified in place. If the
/// sequencer runs on this thread, the copy goes into the batch being built; otherwise it goes into the sequencer's
/// input queue. A read-only query goes to the executor that owns the actor. Rejected messages are never journaled.
///
/// In a cluster, linearizable queries wait here for a ReadIndex round (see ReadRounds). Queries that allow stale reads,
/// and all queries on a standalone node, are forwarded immediately.
///
/// Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <list>
#include <memory>
#include <span>
#include <string_view>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/application.hpp"
#include "runtime/core/conditions.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/leadership.hpp"
#include "runtime/core/postponed_queries.hpp"
#include "runtime/crash/bans.hpp"
#include "runtime/ring/byte_ring.hpp"
#include "runtime/sequencer/sequencer.hpp"

namespace lockstep {

/// A decoded message. `payload` may be unaligned.
struct InboundMessage {
  std::uint32_t actor_type = 0;
  std::uint32_t message_type = 0;
  std::uint64_t key = 0;
  RouteId route = RouteId::none;
  Requester requester = {};  ///< A session or a key. None stands for `route`. Queries ignore it.
  std::uint64_t request = 0;
  std::uint32_t ack_distance = 0;
  std::span<const std::byte> payload;
  Principal principal = anonymous;
  const StringKey* string_key = nullptr;  ///< Null if the key is an integer. Otherwise `key` is its hash.

  [[nodiscard]] Address target() const {
    return {actor_type, 0, key, string_key != nullptr ? *string_key : StringKey{}};
  }
  /// `actor` must outlive the use of this message.
  void address_to(const Address& actor) {
    actor_type = actor.type;
    key = actor.key;
    string_key = actor.string_key.empty() ? nullptr : &actor.string_key;
  }
};

enum class Admission {
  accepted,
  no_capacity,  ///< Backpressure; retry on a later poll.
  halted,       ///< The node stopped applying the log because the next message repeatedly crashed it.
  not_leader,
  disk_full,
  memory_full,
  banned,  ///< This type of request is banned. An earlier attempt may have run; see look_up().
  unknown_type,
  invalid_key,
  forbidden,  ///< The Access of the message does not admit this client.
  too_large,
  verification_failed,
};

class Intake {
 public:
  static inline const std::atomic<Outage> no_outage{};

  struct Destinations {
    /// Receives requests directly if the sequencer runs on this thread; otherwise null.
    Sequencer* sequencer = nullptr;
    /// Carries requests to the sequencer if it runs on another thread; otherwise null.
    ByteRing* records = nullptr;
    /// Queues for read-only queries, one per executor; empty if the node does not serve queries.
    std::vector<ByteRing*> queries;
    /// Returns the executor that owns an actor. Receives `context` as its first argument.
    std::uint32_t (*executor_of)(const void* context, const ShortAddress& actor) = nullptr;
    const void* context = nullptr;
    /// True if the node stopped applying the log after repeated handler crashes. It then accepts only queries.
    bool halted = false;
    /// Current leadership state, or null on a standalone node. Followers accept only queries that allow stale reads.
    Leadership* leadership = nullptr;
    std::uint64_t member = 0;  ///< This member's ID.
    /// A counter that is odd while the client I/O threads must pause for an upgrade. See Sequencer::pause_number().
    const std::atomic<std::uint64_t>* pause_number = nullptr;
    /// Relaxed, because it guards no data.
    const std::atomic<Outage>* outage = &no_outage;
    /// See Leadership::memory_full. Sessions still open and close, so that their clients can query. May be null.
    const std::atomic<bool>* memory_full = nullptr;
    const Bans* bans = &Bans::none();
  };

  /// `application` must outlive this object. A message of `max_payload_bytes` must fit in a batch and in each ring.
  Intake(const Application& application, Destinations destinations, std::size_t max_payload_bytes);

  [[nodiscard]] Admission submit(const InboundMessage& message, std::int64_t arrival_ns);
  /// Returns true if the actor accepts this type of message, but not from this client.
  [[nodiscard]] bool is_forbidden(const Address& actor, std::uint32_t message_type, Principal client) const {
    const Handler* const handler = application_.find(actor.type, message_type);
    return handler != nullptr && handler->is_accepted() && !admits(handler->access, client, actor.key);
  }
  /// Asks for the reply to an earlier attempt of a request, which must have a session or an idempotency key. If there
  /// was no such attempt, the reply is Outcome::rejected with WireError::quarantined.
  [[nodiscard]] Admission look_up(const InboundMessage& message, std::int64_t arrival_ns);
  /// Submits a query. If `stale` is set, any member may serve it from its local state. A node that serves no
  /// queries returns not_leader.
  [[nodiscard]] Admission query(const InboundMessage& message, std::int64_t arrival_ns, bool stale = false);
  /// Asks the actor's executor for the next events of a stream. Returns false if the executor's queue is full.
  /// `query` is the message of a live query, or empty.
  [[nodiscard]] bool read_stream(RouteId route, std::uint64_t id, const Address& actor, const StreamRead& read,
                                 std::span<const std::byte> query);
  /// Submits the postponed queries of one connection again.
  void resume_queries(ResumedQueries queries) { resumed_.push_back(std::move(queries)); }
  /// Forwards queries whose ReadIndex round has completed and returns their count. Call once per poll.
  int release_queries();
  /// Returns true, and drops the waiting queries, if the node has stepped down since the last call. Call once per poll.
  [[nodiscard]] bool follow_leadership();
  /// Submits a session_open or session_close record. Returns accepted, no_capacity, halted, disk_full or not_leader.
  [[nodiscard]] Admission submit_session(RecordKind kind, std::uint64_t session, RouteId route,
                                         std::span<const std::byte> payload, std::int64_t arrival_ns,
                                         Principal principal = anonymous);

  /// Stops or resumes submitting requests when the sequencer asks, which it does for an upgrade. Call once per poll.
  void follow_pause();
  /// Starts or stops rejecting requests because of an Outage or a full memory. Returns true when the disk has become
  /// full. Call once per poll, before follow_leadership().
  [[nodiscard]] bool follow_shortage();
  /// Publishes accepted messages to the other threads. Call once per poll.
  void flush();
  /// Lets a client I/O thread detect that the node's status has changed. Returns a number that changes when the node
  /// pauses or resumes requests for an upgrade, steps down, or sees the leader change. Thread-safe.
  [[nodiscard]] std::uint64_t node_version() const;
  /// Returns true if a query still waits to be forwarded, or if the sequencer's request to pause or resume has not been
  /// handled yet.
  [[nodiscard]] bool is_blocked() const;

  [[nodiscard]] const fbs::MessageTypes& message_types() const { return application_.message_types(); }
  [[nodiscard]] std::uint32_t release() const { return application_.release(); }
  [[nodiscard]] std::size_t max_payload_bytes() const { return max_payload_bytes_; }
  /// Returns true while an upgrade delays all requests.
  [[nodiscard]] bool is_paused() const { return pause_number_ % 2 != 0; }
  /// Returns true if clients get Admission::halted. A member that has a leader refers them to it instead.
  [[nodiscard]] bool is_halted() const { return destinations_.halted && halted_admission() == Admission::halted; }
  [[nodiscard]] bool is_behind() const { return outage().is_behind; }
  /// Returns why nobody serves, as far as this node knows.
  [[nodiscard]] std::string_view outage_text() const { return row_of(outage().cause).client_error; }
  /// Returns the text of a WireError::not_leader, which is outage_text() unless another leader is known.
  [[nodiscard]] std::string_view not_leader_text() const;
  /// Returns true on a standalone node or on a leader that is ready for requests.
  [[nodiscard]] bool may_sequence() const { return leadership_.sequencing.load(std::memory_order_relaxed); }
  /// Returns the leader's id, or 0 if unknown.
  [[nodiscard]] std::uint64_t leader() const { return leadership_.leader.load(std::memory_order_relaxed); }
  /// Returns the client addresses of the known members, including this one. Empty on a standalone node, and
  /// behind one address.
  [[nodiscard]] std::vector<MemberAddresses> members() const {
    return leadership_.members.for_clients_of(destinations_.member);
  }
  [[nodiscard]] bool takes_queries() const { return takes_queries_; }

 private:
  struct alignas(16) Unit {
    std::byte bytes[16];
  };

  [[nodiscard]] Admission submit_control(RecordHeader header, const RecordPrefix& prefix, const Address& actor,
                                         std::span<const std::byte> payload, std::int64_t arrival_ns);
  [[nodiscard]] Admission submit_to(std::span<const std::byte> key, const InboundMessage& message,
                                    std::int64_t arrival_ns);
  [[nodiscard]] Admission submit_to_renamed(const InboundMessage& message, std::int64_t arrival_ns);
  [[nodiscard]] Admission query_renamed(const InboundMessage& message, std::int64_t arrival_ns, bool stale);
  int forward_resumed();
  [[nodiscard]] Outage outage() const { return destinations_.outage->load(std::memory_order_relaxed); }
  [[nodiscard]] Admission halted_admission() const;
  [[nodiscard]] Admission read_shortage() const;
  void close();
  [[nodiscard]] Admission submit_to_ring(const RecordHeader& header, const RecordPrefix& prefix,
                                         std::span<const std::byte> key, std::span<const std::byte> payload,
                                         const Handler& handler);
  [[nodiscard]] ByteRing& ring_to(std::uint32_t actor_type, std::uint64_t key) const {
    return *destinations_.queries[destinations_.executor_of(destinations_.context, {actor_type, 0, key})];
  }

  const Application& application_;
  Destinations destinations_;
  Leadership constant_leadership_{.sequencing = true};
  Leadership& leadership_ = destinations_.leadership != nullptr ? *destinations_.leadership : constant_leadership_;
  std::size_t max_payload_bytes_;
  std::uint64_t pause_number_ = 0;
  std::uint64_t step_downs_ = 0;
  Admission shortage_ = Admission::accepted;  ///< Or else not_leader, disk_full or memory_full.
  bool takes_queries_ = !destinations_.queries.empty();
  std::unique_ptr<Unit[]> scratch_;    ///< Aligned buffer for verifying queries.
  std::unique_ptr<ByteRing> waiting_;  ///< Queries awaiting a ReadIndex round. Used only by this thread.
  std::list<ResumedQueries> resumed_;
};

}  // namespace lockstep
