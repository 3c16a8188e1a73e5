// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One shard's view of every durable session: its connection, its acknowledgement watermark and the cached replies to
/// requests that this shard received. The table ensures that a request runs only once and that retries get the first
/// reply.
///
/// admit() records a request before it runs and drops acknowledged replies. The table never expires sessions itself.
/// Journal records open and close them identically in every shard.
///
/// The table is stored in a shard arena, so it is hashed, snapshotted and identical on all replicas. Changes are never
/// rolled back. Each session may cache session_reply_bytes. A reply that does not fit is marked as lost. If all
/// sessions together exceed the shard's limit, the replies of the largest idle sessions are also marked as lost.
///
/// Cached replies may fill half of the arena, and request entries may fill it to three quarters. The last quarter is
/// kept for new sessions, because opening a session must succeed in all shards or in none. The session index and the
/// list of requests that await a reply are stored outside the arena and rebuilt from it.
///
/// The owning executor calls the table between handlers.

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/effects.hpp"
#include "lockstep/detail/key.hpp"
#include "lockstep/pool.hpp"
#include "lockstep/ring.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/executor/idempotency_table.hpp"

namespace lockstep {

/// Deduplication entry for one request.
struct SessionRequest {
  enum class State : std::uint8_t {
    running,  ///< The request was accepted and has no reply yet.
    replied,  ///< The reply is cached.
    lost,     ///< The reply was sent but did not fit the cache.
  };
  std::uint64_t request = 0;
  Link payload = {};  ///< Cached reply payload, or null if the payload fits in `small_payload`.
  std::uint32_t length = 0;
  std::uint32_t message_type = 0;
  std::uint32_t epoch = 0;    ///< Session::epoch when this request last arrived. Used to detect a reconnect.
  std::uint16_t waiters = 0;  ///< Copies of the reply to send: one for each time the connection sent this request.
  TrapKind trap = TrapKind::none;
  EffectKind kind = EffectKind::nothing;
  State state = State::running;
  std::uint16_t zero = 0;
  std::array<std::uint64_t, 6> small_payload = {};
};
static_assert(sizeof(SessionRequest) == 80);

struct Session {
  std::uint64_t number = 0;
  std::uint64_t secret = 0;
  std::uint64_t route = 0;            ///< Connection that receives replies (see frames.hpp).
  std::int64_t last_activity_ns = 0;  ///< Timestamp of the session's last record in this shard.
  std::uint64_t ack_below = 0;        ///< The client has acknowledged all lower request numbers.
  std::uint32_t epoch = 0;            ///< Counts how often the client resumed the session. Detects reconnects.
  std::uint32_t reply_bytes = 0;      ///< Total size of the cached replies.
  Ring<SessionRequest> requests;      ///< Unacknowledged requests, sorted by request number.
};
static_assert(sizeof(Session) == 64);

class SessionTable {
 public:
  /// `arena` must be empty or contain a restored table.
  SessionTable(Arena& arena, const Genesis& genesis);
  SessionTable(const SessionTable&) = delete;
  SessionTable& operator=(const SessionTable&) = delete;

  [[nodiscard]] std::size_t size() const { return sessions().size(); }
  /// Returns the table that deduplicates requests by idempotency key instead of by session. A request with such a key
  /// must still be registered with wait() while it awaits a reply from another actor.
  [[nodiscard]] IdempotencyTable& keys() { return keys_; }

  /// Opens a session. Returns false if max_sessions are already open.
  [[nodiscard]] bool open(std::uint64_t number, std::uint64_t secret, std::uint64_t route, std::int64_t stamp_ns);
  /// Redirects the session's replies to the connection `route`. Returns the previous connection, or nullopt if the
  /// session is unknown or the secret is wrong.
  std::optional<std::uint64_t> resume(std::uint64_t number, std::uint64_t secret, std::uint64_t route,
                                      std::int64_t stamp_ns);
  /// Returns the session's connection, or nullopt if the session is unknown.
  [[nodiscard]] std::optional<std::uint64_t> route_of(std::uint64_t number);
  /// Removes the session and its cached replies. Returns its connection id, or nullopt if the session is unknown.
  std::optional<std::uint64_t> close(std::uint64_t number);

  using Reply = CachedReply;
  using Admission = RequestAdmission;
  /// Checks whether a request is a duplicate. The client has received the replies to all requests numbered below
  /// `request - ack_distance`, so those replies are dropped from the cache.
  [[nodiscard]] Admission admit(std::uint64_t session, std::uint64_t request, std::uint32_t ack_distance,
                                std::int64_t stamp_ns);

  /// Where to send a reply. `route` identifies the connection. `replies` is the number of copies to send: one for each
  /// time that the request arrived on that connection, so 0 if the client has reconnected and has not resent it.
  struct Recipient {
    std::uint64_t route = 0;
    std::uint32_t replies = 0;
  };
  /// Caches the reply to a running request. Returns nullopt if the request is already complete or no longer tracked.
  [[nodiscard]] std::optional<Recipient> reply(std::uint64_t session, std::uint64_t request, const Reply& reply);

  /// Marks a request as waiting for a reply from another actor.
  void wait(std::uint64_t session, std::uint64_t request);
  /// Returns true if any request that wait() marked has yet to be removed by take_waiting(). Such a request may have
  /// received its reply in the meantime.
  [[nodiscard]] bool has_waiting() const { return !waiting_.empty(); }
  using Waiting = RequestKey;
  /// Removes and returns one of the requests passed to wait(), lowest (session, request) first. Call until it returns
  /// nullopt.
  [[nodiscard]] std::optional<Waiting> take_waiting();

  /// Calls visit(number, last_activity_ns) for each session.
  template <class Visit>
  void for_each(Visit&& visit) const {
    const CurrentArena current(arena_);
    sessions().for_each(
        [&](Handle<Session>, const Session& session) { visit(session.number, session.last_activity_ns); });
  }

 private:
  using Sessions = Pool<Session>;
  struct Slot {
    std::uint64_t number = 0;  ///< Session id, or 0 if the slot is free.
    Handle<Session> handle;
    std::uint64_t offset = 0;  ///< Arena offset of the Session. A pointer would dangle when the arena grows.
  };

  [[nodiscard]] const Sessions& sessions() const;
  [[nodiscard]] Sessions& writable_sessions();
  [[nodiscard]] Slot* find(std::uint64_t number);
  [[nodiscard]] Session* session_at(const Slot& slot) {
    return reinterpret_cast<Session*>(arena_.at_offset(slot.offset));
  }
  [[nodiscard]] Session* session_of(std::uint64_t number);
  [[nodiscard]] bool is_running(const Waiting& waiting);
  [[nodiscard]] Admission admit_known(Session& session, std::uint32_t index);
  [[nodiscard]] bool insert(Session& session, std::uint64_t request);
  void drop_oldest(Session& session);
  [[nodiscard]] bool keep(Session& session, SessionRequest& entry, const Reply& reply);
  void evict_replies(std::int64_t now_ns);
  [[nodiscard]] bool has_capacity(std::uint64_t bytes, std::uint64_t limit_bytes) const;
  void add_slot(const Slot& slot);
  void remove_slot(Slot* slot);
  void grow_slots();
  [[nodiscard]] std::size_t home_of(std::uint64_t number) const;

  Arena& arena_;
  std::uint32_t max_sessions_;
  std::uint32_t session_reply_bytes_;
  std::uint64_t max_reply_bytes_;
  std::uint64_t reply_bytes_ = 0;  // Sum of Session::reply_bytes.
  std::vector<Slot> slots_;        // Open-addressing hash table of sessions; the size is a power of two.
  Slot last_;                      // Caches the last lookup, because reply() usually follows admit().
  std::uint64_t running_ = 0;      // Number of requests that have no reply yet.
  std::vector<Waiting> waiting_;
  bool sorted_ = false;
  IdempotencyTable keys_;
};

}  // namespace lockstep
