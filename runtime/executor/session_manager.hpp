// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Implements client sessions that survive reconnects and restarts, for one executor. It opens and closes sessions,
/// deduplicates requests and finds the connection for each reply. It is the only writer of the shards' session tables.
///
/// A new request runs its handler; a retry gets the cached reply. A reply produced in another shard is first forwarded
/// to the shard that received the request (the origin shard), which holds the cache.
///
/// A request without a durable session, such as a Redis command, is not deduplicated. Its replies also go through the
/// origin shard. If it gets several replies, the client I/O thread uses the first one.
///
/// The functions that return output for a durable session have already added it to the shard's output hash. All
/// returned output is valid until the next ActorHost call. Executor thread only.

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "journal/format/batch.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/session_table.hpp"

namespace lockstep {

class SessionManager {
 public:
  using Recipient = SessionTable::Recipient;

  SessionManager(ActorHost& host, const Genesis& genesis) : host_(host), genesis_(genesis) {}

  /// Every shard tracks every session, but only one tells the client that the session has opened or closed. Returns
  /// that shard.
  [[nodiscard]] std::uint32_t home_of(std::uint64_t session) const;

  /// Opens, resumes or closes a session in all of this executor's shards. Returns the notifications for the client, or
  /// an empty span if another executor is responsible for them (see home_of()).
  [[nodiscard]] std::span<const std::byte> apply_record(const RecordView& record);

  /// Checks a request against its session or idempotency key, and returns true if the request is new and should run.
  /// Otherwise admission_reply() holds the cached reply or an error, or is empty if the original is still running.
  [[nodiscard]] bool admit(const RecordHeader& record, std::uint32_t shard);
  [[nodiscard]] std::span<const std::byte> admission_reply() const { return admission_reply_; }

  /// Call after a request's handler has run, with the handler's output in `effects`. Returns the output to deliver. If
  /// the handler produced none, that is a "no reply" result, so that the client does not keep waiting.
  [[nodiscard]] std::span<const std::byte> settle(const Delivery& delivery, std::span<const std::byte> effects);

  /// Completes a client request that this executor received, but that an actor on another shard answered or failed.
  /// Returns the response to send to the client, or an empty span if the request is already complete.
  [[nodiscard]] std::span<const std::byte> accept_forwarded_reply(const EffectHeader& effect);

  /// Finds the next request that no handler replied to, marks it as complete, and returns a "no reply" result for its
  /// client. Returns an empty span when none remain. Call at the end of a batch, and only if all actor messages have
  /// been delivered, because an undelivered message could still lead to a reply.
  [[nodiscard]] std::span<const std::byte> next_outstanding();
  /// Call after restoring a snapshot. Determines whether any restored request is still waiting for its reply.
  void resume();
  /// Returns true if a request's reply may depend on an actor message that has not been delivered yet.
  [[nodiscard]] bool has_waiting() const { return has_waiting_; }

  /// Returns the connection that should receive the reply `effect`, or null. The first call also stores the reply, so
  /// that a retried request gets the same one. Further calls return the same connection until next_recipient(). Call on
  /// the shard that received the request.
  [[nodiscard]] const Recipient* recipient(const EffectHeader& effect);
  /// Call after sending the reply. Returns true if another connection waits for the same reply, because it used the
  /// same idempotency key. recipient() then returns that connection.
  [[nodiscard]] bool next_recipient(const EffectHeader& effect) {
    recipient_.reset();
    return is_keyed(effect.session) && take_waiter(effect);
  }

  /// Marks the request that `effect` replies to as complete, so that next_outstanding() does not also complete it.
  /// Applies only to requests from clients that have no resumable session.
  void note_reply(const EffectHeader& effect) {
    if (!sessionless_.empty()) mark_answered(effect);
  }
  /// Drops the requests that note_reply() has completed. Call after each batch, before next_outstanding().
  void forget_answered();

 private:
  /// A request that still awaits its reply, because its handler only sent messages to other actors. Used for clients
  /// without a resumable session. It is not replicated, because the client's connection does not survive a restart.
  struct Sessionless {
    std::uint64_t seq = 0;
    std::uint64_t route = 0;
    std::uint64_t request = 0;
    bool is_answered = false;
  };

  [[nodiscard]] bool take_waiter(const EffectHeader& effect);
  void await_reply(const Delivery& request);
  void mark_answered(const EffectHeader& effect);
  [[nodiscard]] std::span<const std::byte> stage(const EffectHeader& effect, std::span<const std::byte> payload);
  [[nodiscard]] SessionTable& table(std::uint32_t shard) { return host_.shard(shard).sessions(); }
  [[nodiscard]] std::span<const std::byte> open(const RecordView& record);
  [[nodiscard]] std::span<const std::byte> close(const RecordView& record);
  [[nodiscard]] std::span<const std::byte> emit(std::uint64_t session, std::uint64_t route, SessionEvent event,
                                                std::uint64_t moved_from = 0);
  void emit(const RecordHeader& record, std::uint32_t shard, const SessionTable::Admission& admission);

  ActorHost& host_;
  Genesis genesis_;
  std::span<const std::byte> admission_reply_;
  std::optional<Recipient> recipient_;  ///< Recipient of the reply being delivered.
  bool has_waiting_ = false;
  std::vector<Sessionless> sessionless_;  ///< Sorted by seq.
  std::size_t next_sessionless_ = 0;      ///< Index of the next entry that next_outstanding() will complete.
};

}  // namespace lockstep
