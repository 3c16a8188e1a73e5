// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Ensures that a request runs only once, and that its retries get the first reply. A request is identified by its
/// session and number, or by an idempotency key (see Requester).
///
/// Every executor knows every session, and applies the acknowledgement in every record. It stores only the replies of
/// its own shards, in one queue per session. Journal records open and close sessions.
///
/// An idempotency key is kept for idempotency_window_ms of journal time after its first use, and for as long as its
/// request runs. It is never evicted earlier.
///
/// A new request is rejected if the ReplyStore has no room for it. A reply that does not fit is marked as lost. A large
/// reply to a session first evicts those of idle sessions of its principal, or of a larger holder. A key's reply of
/// at most 4 KiB is always stored.
///
/// The store is shared among principals, whose sessions and keys count together. Each anonymous session counts as a
/// client of its own instead, and its window gives an estimate of what it holds.
///
/// Results depend only on genesis and the journal. Each shard has a digest, which is the sum of the hashes of its
/// replies, keys and sessions, and is part of the state hash. A session's acknowledgement, idle limit and time of last
/// activity, and a key's sequence number, are copied from the journal and are not hashed. Executor thread only, between
/// handlers.

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <span>
#include <unordered_map>
#include <vector>

#include "base/audit.hpp"
#include "base/error.hpp"
#include "base/metrics.hpp"
#include "journal/format/batch.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/largest_holders.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/executor/sessions/reply_holdings.hpp"
#include "runtime/executor/sessions/reply_store.hpp"
#include "runtime/executor/sessions/verdict.hpp"
#include "runtime/executor/snapshots/shard_tables.hpp"
#include "runtime/memory/shard_memory.hpp"

namespace lockstep {

class CorruptionAlarm;
class EvidenceRecorder;

/// The record of one request. It takes one ReplyChunk.
struct StoredReply {
  /// The largest payload that the record itself holds. A request with an idempotency key needs part of that space.
  static constexpr std::size_t inline_bytes = 80;
  static constexpr std::size_t keyed_inline_bytes = 48;
  struct Keyed {
    union {
      RouteId route;  ///< While the request runs, the connection on which it first arrived.
      std::byte payload[keyed_inline_bytes];
    };
    KeyUse use;
    StoredReply* next_in_bucket;
  };

  Requester requester;
  std::uint64_t request;
  std::uint64_t hash;  ///< The effect_hash() of the reply, which also serves as its checksum. 0 while running.
  union {
    RouteId route;      ///< While the request of a session runs, the connection on which it last arrived.
    std::uint64_t seq;  ///< Otherwise, the sequence number of the attempt that ran, or 0 if that is unknown.
  };
  std::uint32_t length;
  std::uint32_t message_type;
  TrapKind trap;
  EffectKind kind;
  RequestState state;
  std::uint16_t shard;
  std::uint16_t waiters;  ///< The number of times that the request arrived on `route`.
  union {
    std::byte payload[inline_bytes];
    ReplyChunk* chunks;  ///< Holds the payload if has_chunks().
    Keyed keyed;
  };

  StoredReply() {}  // Leaves the fields uninitialised.
  [[nodiscard]] bool has_chunks() const {
    return length > keyed_inline_bytes && (length > inline_bytes || requester.is_key());
  }
};
static_assert(sizeof(StoredReply) == sizeof(ReplyChunk));

struct RequestAdmission {
  Verdict verdict = Verdict::fresh;
  StoredReply* stored = nullptr;  ///< Set for a fresh request and for a duplicate.
};

/// Where to send a reply.
struct Recipient {
  RouteId route = RouteId::none;
  /// The number of frames that the reply answers: 0 if the client has reconnected and has not resent the request.
  std::uint16_t replies = 1;
  std::uint64_t seq = 0;  ///< If not 0, the sequence number to report to a connection that wants_seq().
};

/// Returns the number below which a request acknowledges the replies of its session.
[[nodiscard]] inline std::uint64_t acknowledged_below(const RecordHeader& request) {
  return request.request > request.ack_distance ? request.request - request.ack_distance : 0;
}

class SessionTable {
 public:
  struct Session : SavedSession {
    std::vector<StoredReply*> replies;  ///< From `oldest` on, the unacknowledged requests in ascending order.
    std::size_t oldest = 0;
    std::uint64_t highest_request = 0;  ///< No request in `replies` has a higher number.
    std::uint64_t chunked_bytes = 0;    ///< Total size of those replies that are not inline.
  };

  SessionTable(const Genesis& genesis, SharedReplyStore& shared, std::uint32_t executor, const Placement& placement);
  SessionTable(const SessionTable&) = delete;
  SessionTable& operator=(const SessionTable&) = delete;

  /// Call for every batch. Removes some expired keys, unless the batch is quiet.
  void begin_batch(const BatchView& batch);
  void end_batch();
  /// See base/audit.hpp.
  void audit();

  /// Opens a session. Returns false if max_sessions are already open.
  [[nodiscard]] bool open(std::uint64_t number, std::uint64_t secret, RouteId route, std::int64_t stamp_ns,
                          std::uint32_t expiry_ms = 0, Principal principal = anonymous);
  /// Redirects the session's replies to the connection `route`. Returns the previous connection, or nullopt if the
  /// session is unknown or the secret is wrong. A session from tables of version 1 learns its principal here.
  std::optional<RouteId> resume(std::uint64_t number, std::uint64_t secret, RouteId route, std::int64_t stamp_ns,
                                Principal principal = anonymous);
  /// Removes the session and its replies. Returns its connection, or nullopt if the session is unknown.
  std::optional<RouteId> close(std::uint64_t number);
  /// Returns null if the session is unknown.
  [[nodiscard]] Session* find(std::uint64_t number) { return number == last_->number ? last_ : look_up(number); }
  [[nodiscard]] std::size_t size() const { return sessions_.size(); }
  /// Calls visit(const SavedSession&) for each session, in no particular order.
  template <class Visit>
  void for_each(Visit&& visit) const {
    for (const auto& [number, session] : sessions_) visit(session);
  }

  /// Drops the replies that a request of `session` acknowledges. Every executor calls this for every such request,
  /// unless the next record makes that redundant.
  void acknowledge(Session& session, const RecordHeader& record) {
    session.last_activity_ns = record.timestamp_ns;
    if (acknowledged_below(record) <= session.ack_below) return;
    session.ack_below = acknowledged_below(record);
    drop_acknowledged(session);
  }
  /// Checks whether a request to `shard` is a duplicate, and records it if it is new. Call acknowledge() first.
  [[nodiscard]] RequestAdmission admit(Session& session, const RecordHeader& record, std::uint32_t shard);
  [[nodiscard]] RequestAdmission admit_keyed(const RecordView& record, std::uint32_t shard);
  /// Like those two functions, but never records a new request.
  [[nodiscard]] RequestAdmission look_up_request(const RecordView& lookup, std::uint32_t shard);

  /// Returns the record of a request that has no reply yet, or null.
  [[nodiscard]] StoredReply* find_running(Requester requester, std::uint64_t request, std::uint32_t shard);
  /// Stores the reply to a running request. `hash` is its effect_hash(). Returns false, without a change, in the case
  /// of Verdict::undecided.
  [[nodiscard]] bool store(StoredReply& stored, const EffectHeader& reply, std::uint64_t hash);
  /// Calls send(Recipient) for each connection that waits for a reply. Call once, directly after store(). `seq` is
  /// the sequence number that has caused the reply.
  template <class Send>
  void for_each_recipient(StoredReply& stored, std::uint64_t seq, Send&& send) {
    if (!stored.requester.is_key()) [[likely]] {
      const RouteId route = find(stored.requester.session())->route;
      const std::uint16_t replies = stored.route == route ? stored.waiters : std::uint16_t{0};
      stored.seq = seq;
      return send(Recipient{route, replies, seq});
    }
    send(Recipient{.route = first_key_waiter_, .seq = stored.seq});
    while (const auto route = take_key_waiter(stored)) send(Recipient{.route = *route, .seq = stored.seq});
  }
  /// Copies a stored reply to `stage`, and returns it. Returns null if it does not match its checksum.
  [[nodiscard]] const EffectHeader* load(StoredReply& stored, EffectStage& stage);
  /// Returns the number of requests that have no reply yet.
  [[nodiscard]] std::uint64_t running() const { return running_; }
  /// Returns the time at which an idle node should run a batch to remove expired keys, or INT64_MAX.
  [[nodiscard]] std::int64_t cleanup_due_ns() const {
    constexpr std::uint64_t negligible_bytes = 8U << 20U;
    constexpr std::int64_t delay_ns = 1'000'000'000;
    const bool is_needed = next_expiry_ns_ != INT64_MAX && store_.shared().taken_bytes() > negligible_bytes;
    return is_needed ? std::max(next_expiry_ns_, futile_expiry_ns_) + delay_ns : INT64_MAX;
  }

  /// Updates the results of the next three functions, if that is due at the monotonic time `now_ns`. Returns true if it
  /// needs another call to finish.
  [[nodiscard]] bool publish_usage(std::int64_t now_ns);
  /// These three functions are thread-safe, and cover this executor's shards.
  [[nodiscard]] const LargestHolders& largest_holders() const { return largest_holders_; }
  [[nodiscard]] std::uint64_t published_bytes(ReplyStore::Pool pool) const { return published_bytes_[pool].value(); }
  [[nodiscard]] std::uint64_t published_user_bytes(ReplyStore::Pool pool) const {
    return published_user_bytes_[pool].value();
  }

  [[nodiscard]] std::uint64_t digest(std::uint32_t shard) const { return digests_[shard]; }
  /// Returns an upper bound on the size of a shard's replies and sessions in a snapshot.
  [[nodiscard]] std::uint64_t saved_bytes(std::uint32_t shard) const;
  /// Appends the sessions and replies of this executor's shards to their images (shard_tables.hpp), and adds their
  /// digests, computed from those bytes. `tables` is indexed by shard.
  void save(std::span<SavedTables> tables);
  /// To load a snapshot into a new table, call restore_sessions(), restore_replies() for each shard, and end_restore().
  [[nodiscard]] Result<void> restore_sessions(std::span<const SavedSession> sessions);
  [[nodiscard]] Result<void> restore_replies(std::uint32_t shard, PackedItems<SavedReply> replies);
  void end_restore() { store_.resume(running_, holdings_.totals()); }

  /// Returns the number of stored replies that did not match their checksums. Thread-safe.
  [[nodiscard]] std::uint64_t corrupt_replies() const { return corrupt_replies_.value(); }
  /// Sets the alarm that a corrupt reply raises. It must outlive the table.
  void report_corruption_to(CorruptionAlarm& alarm) { alarm_ = &alarm; }
  /// Makes the last corrupt reply change its shard's digest, so that the other members of a cluster notice it.
  void expose_corruption();
  /// Sets the recorder of corrupt replies, which may be null.
  void record_to(EvidenceRecorder* recorder) { recorder_ = recorder; }

 private:
  using Keys = std::deque<StoredReply*>;  // In the order in which they expire.

  void audit_holdings() const;
  [[nodiscard]] Session* look_up(std::uint64_t number);
  void hash_session(const Session& session, int sign);
  void set_principal(Session& session, Principal principal);
  void drop_acknowledged(Session& session);
  void release_acknowledged(const Session& session);
  [[nodiscard]] RequestAdmission admit_older(Session& session, const RecordHeader& record, std::uint32_t shard);
  [[nodiscard]] RequestAdmission append(Session& session, const RecordHeader& record, std::uint32_t shard);
  [[nodiscard]] ReplyStore::Room room_for_request(const Session& session, const RecordHeader& record,
                                                  std::uint32_t shard);
  void hold_request(Principal principal, std::uint32_t shard);
  void make_queue_room(Session& session);
  void trim_queues();

  [[nodiscard]] StoredReply*& bucket_of(Requester requester, std::uint64_t request);
  [[nodiscard]] StoredReply* find_key(Requester requester, std::uint64_t request, std::uint32_t shard,
                                      std::int64_t now_ns);
  [[nodiscard]] bool has_expired(const StoredReply& stored, std::int64_t now_ns) const;
  void add_key(StoredReply& stored, const KeyUse& use, std::uint64_t seq);
  [[nodiscard]] std::optional<RouteId> take_key_waiter(const StoredReply& stored);
  void expire_keys(std::int64_t now_ns, std::uint64_t limit);
  void return_assured(const StoredReply& stored);

  [[nodiscard]] StoredReply& create(Requester requester, std::uint64_t request, RouteId route, std::uint32_t shard);
  [[nodiscard]] bool store_other(StoredReply& stored, const EffectHeader& reply, std::uint64_t hash);
  [[nodiscard]] ReplyStore::Room room_for_reply(const StoredReply& stored, std::uint32_t length);
  [[nodiscard]] static std::uint64_t chunked_bytes_in(const Session& session, std::uint32_t shard);
  [[nodiscard]] ReplyStore::Claim claim_of(const Session& session, ReplyStore::Pool pool, std::uint32_t shard,
                                           std::uint64_t bytes, std::uint64_t window) const;
  [[nodiscard]] bool evict_large_replies(const Session& wanting, std::uint32_t shard, const ReplyStore::Claim& claim);
  void complete(StoredReply& stored, const EffectHeader& reply, std::uint64_t hash);
  void count_payload(const StoredReply& stored, int sign);
  void keep_payload(StoredReply& stored, const EffectHeader& reply);
  void free_payload(StoredReply& stored);
  void mark_lost(StoredReply& stored);
  void destroy(StoredReply& stored);
  void copy_out(const StoredReply& stored, std::byte* payload) const;
  void note_corrupt(const StoredReply& stored, const EffectHeader& reply);
  void save_reply(const StoredReply& stored, SavedTables& tables);

  Genesis genesis_;
  std::uint32_t executor_;
  const Placement& placement_;
  ReplyStore store_;
  KeyedHash hash_;
  std::vector<std::uint64_t> digests_;  // Indexed by shard. Shard 0 includes the sessions.
  std::uint64_t running_ = 0;

  std::unordered_map<std::uint64_t, Session, KeyedHash> sessions_;
  Session no_session_{{.number = UINT64_MAX}, {}};
  Session* last_ = &no_session_;    // The session that find() returned last.
  std::size_t queue_capacity_ = 0;  // Total capacity of the Session::replies, or more.
  std::size_t max_queue_capacity_;
  std::vector<bool> has_evicted_;  // Two flags per shard; see evict_large_replies(). Empty if none is set.

  std::vector<Keys> keys_;  // Indexed by shard. Empty until the first key.
  GrowingArray<StoredReply*> buckets_;
  std::uint64_t bucket_mask_ = 0;
  std::int64_t next_expiry_ns_ = INT64_MAX;  // No key expires before this time.
  std::int64_t futile_expiry_ns_ = 0;        // When expire_keys() last found only keys whose requests still run.
  // The first connection of the key that store() was last called for. The reply has overwritten Keyed::route.
  RouteId first_key_waiter_ = RouteId::none;
  // Further connections that wait for a key's reply. They are not replicated, because they do not survive a restart.
  std::multimap<const StoredReply*, RouteId> key_waiters_;

  ReplyHoldings holdings_{genesis_};
  LargestHolders largest_holders_;
  std::array<Counter, 2> published_bytes_;  // By pool.
  std::array<Counter, 2> published_user_bytes_;
  std::int64_t next_usage_ns_ = INT64_MIN;

  Counter corrupt_replies_;
  std::optional<std::uint32_t> corrupt_shard_;
  CorruptionAlarm* alarm_ = nullptr;
  EvidenceRecorder* recorder_ = nullptr;
  AuditPacer audits_;
  std::vector<std::uint64_t> audited_digests_;  // Scratch space.
};

/// Computes SavedTables::digest from an image. An upgrade needs it, because the digest belongs to the execution
/// version.
[[nodiscard]] std::uint64_t digest_of_tables(const TablesView& tables);

}  // namespace lockstep
