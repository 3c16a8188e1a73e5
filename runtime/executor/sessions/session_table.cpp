// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/sessions/session_table.hpp"

#include <algorithm>
#include <bit>
#include <cstring>
#include <utility>

#include "base/audit.hpp"
#include "base/eviction.hpp"
#include "base/log.hpp"
#include "runtime/core/blocked_principals.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/core/principals.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"
#include "runtime/executor/maintenance/corruption_alarm.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {
namespace {

using Room = ReplyStore::Room;

/// The queues of all sessions may keep this many unused places, for their next bursts of requests.
constexpr std::size_t spare_queue_capacity = 1U << 18U;

constexpr ReplyStore::Pool pool_of(std::uint32_t length) {
  return length <= ReplyStore::max_small_reply_bytes ? ReplyStore::small : ReplyStore::large;
}

/// Returns the memory that a reply in chunks takes in addition to its StoredReply.
constexpr std::uint64_t chunk_bytes_for(std::uint32_t length) {
  constexpr std::uint64_t data_bytes = sizeof(ReplyChunk::data);
  return (length + data_bytes - 1) / data_bytes * sizeof(ReplyChunk);
}

/// A running request with an idempotency key holds this much, so that any small reply fits.
constexpr std::uint64_t assured_bytes = chunk_bytes_for(ReplyStore::max_small_reply_bytes);

std::uint64_t hash_of_lost(Requester requester, std::uint64_t request) {
  return xxh3_64_of(requester.bits(), request);
}

std::uint64_t hash_of_key(std::uint64_t request, const KeyUse& use) {
  return xxh3_64(object_bytes(use), request);
}

std::uint64_t fingerprint_of(const RecordView& record, const HashSecret& secret) {
  return siphash13(secret, record.payload) + record.header->message_type;
}

std::uint64_t hash_of_session(const SavedSession& session) {
  return xxh3_64_of(xxh3_64_of(session.number, session.secret) + session.principal, std::to_underlying(session.route));
}

/// `saved` must have its reply, or have lost it.
std::uint64_t hash_of_saved(const SavedReply& saved) {
  return saved.state == RequestState::lost ? hash_of_lost(saved.requester, saved.request)
                                           : effect_hash(saved.reply, saved.requester, saved.request);
}

EffectHeader header_of(const StoredReply& stored) {
  return {.length = stored.length, .kind = stored.kind, .trap = stored.trap, .message_type = stored.message_type};
}

std::span<StoredReply* const> unacknowledged(const SessionTable::Session& session) {
  return std::span(session.replies).subspan(session.oldest);
}

/// Returns the position in `session.replies` after the requests that are numbered `request` or lower.
std::size_t position_after(const SessionTable::Session& session, std::uint64_t request) {
  const auto replies = unacknowledged(session);
  const auto after = std::ranges::upper_bound(replies, request, {}, &StoredReply::request);
  return session.oldest + static_cast<std::size_t>(after - replies.begin());
}

[[gnu::noinline]] StoredReply* search_request(const SessionTable::Session& session, std::uint64_t request,
                                              std::uint32_t shard) {
  for (std::size_t at = position_after(session, request);
       at-- > session.oldest && session.replies[at]->request == request;)
    if (session.replies[at]->shard == shard) return session.replies[at];
  return nullptr;
}

/// Returns the record of a request, or null. A faulty client can send one request number to several shards. These count
/// as different requests, because no executor needs to own both shards.
StoredReply* find_request(const SessionTable::Session& session, std::uint64_t request, std::uint32_t shard) {
  const auto replies = unacknowledged(session);
  if (replies.empty()) return nullptr;
  // This guess is right for the newest request, and if the executor has all the later ones.
  if (const std::uint64_t later = replies.back()->request - request; later < replies.size()) {
    StoredReply* const guess = replies[replies.size() - 1 - later];
    if (guess->request == request && guess->shard == shard) return guess;
  }
  return search_request(session, request, shard);
}

RequestAdmission duplicate_of(StoredReply& stored) {
  if (stored.state == RequestState::running) return {Verdict::attached, &stored};
  return {stored.state == RequestState::replied ? Verdict::replied : Verdict::lost, &stored};
}

}  // namespace

SessionTable::SessionTable(const Genesis& genesis, SharedReplyStore& shared, std::uint32_t executor,
                           const Placement& placement)
    : genesis_(genesis),
      executor_(executor),
      placement_(placement),
      store_(genesis, shared, executor),
      hash_(genesis.hash_secret),
      digests_(genesis.shards),
      sessions_(0, hash_),
      max_queue_capacity_(spare_queue_capacity) {}

[[gnu::no_stack_protector]] void SessionTable::begin_batch(const BatchView& batch) {
  store_.begin_batch(batch);
  // A shard can remove more keys than the batch adds, but not so many that the batch is delayed for long.
  if (batch.header->first_time_ns > next_expiry_ns_ && !is_quiet(batch))
    expire_keys(batch.header->first_time_ns, 64 + std::uint64_t{batch.header->record_count});
}

void SessionTable::end_batch() {
  store_.end_batch(running_, holdings_.totals());
  has_evicted_.clear();
  if (queue_capacity_ > max_queue_capacity_) trim_queues();
}

void SessionTable::audit() {
  if (!audits_.is_due()) return;
  std::vector<std::uint64_t>& digests = audited_digests_;
  digests.assign(genesis_.shards, 0);
  std::uint64_t running = 0;
  std::size_t items = size();
  const auto count = [&](const StoredReply& stored) {
    LOCKSTEP_ASSERT(placement_.executor_of(stored.shard) == executor_, "an executor must store only its own replies");
    digests[stored.shard] += stored.hash;
    running += stored.state == RequestState::running ? 1 : 0;
    ++items;
  };
  for (const auto& [number, session] : sessions_) {
    digests[0] += hash_of_session(session);
    std::uint64_t lowest = session.ack_below;
    for (const StoredReply* const stored : unacknowledged(session)) {
      LOCKSTEP_ASSERT(stored->requester == Requester::of_session(number), "a reply must be in its session's queue");
      LOCKSTEP_ASSERT(lowest <= stored->request && stored->request <= session.highest_request,
                      "a session's queue must hold its unacknowledged requests in ascending order");
      lowest = stored->request;
      count(*stored);
    }
  }
  for (const Keys& keys : keys_) {
    for (const StoredReply* const stored : keys) {
      LOCKSTEP_ASSERT(stored->requester.is_key(), "only an idempotency key may expire by time");
      digests[stored->shard] += hash_of_key(stored->request, stored->keyed.use);
      count(*stored);
    }
  }
  LOCKSTEP_ASSERT(running == running_, "each request without a reply must be counted");
  LOCKSTEP_CROSS_CHECK(digests == digests_ || corrupt_replies() != 0,
                       "a shard's digest must be the sum of the hashes of its replies, keys and sessions");
  audit_holdings();
  audits_.note_audited(items);
}

void SessionTable::audit_holdings() const {
  std::uint64_t bytes = 0;
  const auto count = [&](const StoredReply* stored) {
    bytes += ReplyStore::request_bytes + (stored->has_chunks() ? chunk_bytes_for(stored->length) : 0);
    if (stored->requester.is_key() && stored->state == RequestState::running) bytes += assured_bytes;
  };
  for (const auto& [number, session] : sessions_)
    if (session.principal != anonymous) std::ranges::for_each(unacknowledged(session), count);
  for (const Keys& keys : keys_) std::ranges::for_each(keys, count);
  LOCKSTEP_CROSS_CHECK(bytes == holdings_.counted_bytes(), "each stored request must count for its principal");
}

[[gnu::noinline]] bool SessionTable::publish_usage(std::int64_t now_ns) {
  constexpr std::int64_t interval_ns = 500'000'000;
  if (now_ns < next_usage_ns_) return false;
  for (const ReplyStore::Pool pool : {ReplyStore::small, ReplyStore::large}) {
    std::uint64_t bytes = 0;
    for (std::uint32_t shard = 0; shard != genesis_.shards; ++shard) bytes += store_.used_bytes(pool, shard);
    published_bytes_[pool].set(bytes);
    published_user_bytes_[pool].set(holdings_.totals().user_bytes[pool]);
  }
  const auto ranking = holdings_.rank(published_bytes(ReplyStore::small) + published_bytes(ReplyStore::large));
  if (!ranking) return true;
  largest_holders_.publish(*ranking);
  next_usage_ns_ = now_ns + interval_ns;
  return false;
}

// Sessions.

bool SessionTable::open(std::uint64_t number, std::uint64_t secret, RouteId route, std::int64_t stamp_ns,
                        std::uint32_t expiry_ms, Principal principal) {
  if (size() >= genesis_.max_sessions) return false;
  Session& session = sessions_[number];
  LOCKSTEP_ASSERT(session.number == 0, "the number of a session must not be reused");
  session = {{number, secret, route, stamp_ns, 0, expiry_ms}, {}};
  session.principal = principal;
  hash_session(session, 1);
  return true;
}

std::optional<RouteId> SessionTable::resume(std::uint64_t number, std::uint64_t secret, RouteId route,
                                            std::int64_t stamp_ns, Principal principal) {
  Session* const session = look_up(number);
  if (session == nullptr || session->secret != secret) return std::nullopt;
  hash_session(*session, -1);
  const RouteId before = std::exchange(session->route, route);
  session->last_activity_ns = stamp_ns;
  if (session->principal == anonymous) set_principal(*session, principal);
  hash_session(*session, 1);
  return before;
}

std::optional<RouteId> SessionTable::close(std::uint64_t number) {
  Session* const session = look_up(number);
  if (session == nullptr) return std::nullopt;
  hash_session(*session, -1);
  set_principal(*session, anonymous);
  for (StoredReply* const stored : unacknowledged(*session)) destroy(*stored);
  last_ = &no_session_;
  return sessions_.extract(number).mapped().route;
}

[[gnu::noinline]] SessionTable::Session* SessionTable::look_up(std::uint64_t number) {
  const auto found = sessions_.find(number);
  if (found == sessions_.end()) return nullptr;
  last_ = &found->second;
  return last_;
}

void SessionTable::hash_session(const Session& session, int sign) {
  digests_[0] += static_cast<std::uint64_t>(sign) * hash_of_session(session);
}

/// Makes a session and its replies count for another principal.
void SessionTable::set_principal(Session& session, Principal principal) {
  const Principal before = std::exchange(session.principal, principal);
  if (before == principal) return;
  const auto move = [&](ReplyStore::Pool pool, std::uint32_t shard, std::uint64_t bytes) {
    if (before != anonymous) holdings_.subtract(before, pool, shard, bytes);
    if (principal != anonymous) holdings_.add(principal, pool, shard, bytes);
  };
  for (const StoredReply* const stored : unacknowledged(session)) {
    move(ReplyStore::small, stored->shard, ReplyStore::request_bytes);
    if (stored->has_chunks()) move(pool_of(stored->length), stored->shard, chunk_bytes_for(stored->length));
  }
}

/// Stops counting the records of the acknowledged requests for the session's principal.
[[gnu::noinline]] void SessionTable::release_acknowledged(const Session& session) {
  for (const StoredReply* const stored : unacknowledged(session)) {
    if (stored->request >= session.ack_below) return;
    holdings_.subtract(session.principal, ReplyStore::small, stored->shard, ReplyStore::request_bytes);
  }
}

[[gnu::noinline]] void SessionTable::drop_acknowledged(Session& session) {
  if (session.principal != anonymous) release_acknowledged(session);
  std::vector<StoredReply*>& replies = session.replies;
  auto oldest = replies.begin() + static_cast<std::ptrdiff_t>(session.oldest);
  const std::uint64_t ack_below = session.ack_below;
  for (const auto end = replies.end(); oldest != end && (*oldest)->request < ack_below; ++oldest) destroy(**oldest);
  session.oldest = static_cast<std::size_t>(oldest - replies.begin());
}

RequestAdmission SessionTable::admit(Session& session, const RecordHeader& record, std::uint32_t shard) {
  if (record.request <= session.highest_request || record.request < session.ack_below) [[unlikely]]
    return admit_older(session, record, shard);
  return append(session, record, shard);
}

[[gnu::noinline]] RequestAdmission SessionTable::admit_older(Session& session, const RecordHeader& record,
                                                             std::uint32_t shard) {
  if (record.request < session.ack_below) return {Verdict::stale};
  if (StoredReply* const known = find_request(session, record.request, shard)) {
    if (known->state != RequestState::running) return duplicate_of(*known);
    if (known->route != session.route) known->waiters = 0;
    known->route = session.route;
    if (known->waiters != UINT16_MAX) known->waiters += 1;
    return duplicate_of(*known);
  }
  const std::uint64_t highest = session.highest_request;
  const std::size_t later = session.replies.size() - position_after(session, record.request);
  const RequestAdmission admission = append(session, record, shard);
  session.highest_request = std::max(highest, session.highest_request);
  if (const auto end = session.replies.end(); admission.verdict == Verdict::fresh)
    std::rotate(end - 1 - static_cast<std::ptrdiff_t>(later), end - 1, end);
  return admission;
}

inline RequestAdmission SessionTable::append(Session& session, const RecordHeader& record, std::uint32_t shard) {
  if (!store_.has_own_room(ReplyStore::small, shard, ReplyStore::request_bytes)) [[unlikely]] {
    const Room room = room_for_request(session, record, shard);
    if (room != Room::yes) return {room == Room::no ? Verdict::no_capacity : Verdict::undecided};
  }
  if (session.principal != anonymous) [[unlikely]]
    hold_request(session.principal, shard);
  session.highest_request = record.request;
  StoredReply* const stored = &create(Requester::of_session(session.number), record.request, session.route, shard);
  if (session.replies.size() == session.replies.capacity()) [[unlikely]]
    make_queue_room(session);
  // This lets the compiler drop the reallocation from push_back().
  if (session.replies.size() == session.replies.capacity()) std::unreachable();
  session.replies.push_back(stored);
  return {Verdict::fresh, stored};
}

[[gnu::noinline]] Room SessionTable::room_for_request(const Session& session, const RecordHeader& record,
                                                      std::uint32_t shard) {
  return store_.room(ReplyStore::small, shard,
                     claim_of(session, ReplyStore::small, shard, ReplyStore::request_bytes, record.ack_distance));
}

/// An anonymous session is assumed to hold `bytes` for each of the `window` earlier requests. The number of requests
/// that this executor has stored for it would depend on the executor count.
ReplyStore::Claim SessionTable::claim_of(const Session& session, ReplyStore::Pool pool, std::uint32_t shard,
                                         std::uint64_t bytes, std::uint64_t window) const {
  const Principal principal = session.principal;
  return {principal, principal == anonymous ? window * bytes : holdings_.held(principal, pool, shard), bytes};
}

[[gnu::noinline]] void SessionTable::hold_request(Principal principal, std::uint32_t shard) {
  holdings_.add(principal, ReplyStore::small, shard, ReplyStore::request_bytes);
}

[[gnu::noinline]] void SessionTable::make_queue_room(Session& session) {
  std::vector<StoredReply*>& replies = session.replies;
  replies.erase(replies.begin(), replies.begin() + static_cast<std::ptrdiff_t>(session.oldest));
  session.oldest = 0;
  queue_capacity_ -= replies.capacity();
  if (replies.size() >= replies.capacity() / 2) replies.reserve(std::max<std::size_t>(2 * replies.capacity(), 8));
  queue_capacity_ += replies.capacity();
}

[[gnu::noinline]] void SessionTable::trim_queues() {
  queue_capacity_ = 0;
  for (auto& [number, session] : sessions_) {
    session.replies = std::vector(unacknowledged(session).begin(), unacknowledged(session).end());
    session.oldest = 0;
    queue_capacity_ += session.replies.capacity();
  }
  max_queue_capacity_ = 4 * queue_capacity_ + 8 * size() + spare_queue_capacity;
}

// Idempotency keys.

[[gnu::noinline]] RequestAdmission SessionTable::admit_keyed(const RecordView& record, std::uint32_t shard) {
  const RecordHeader& header = *record.header;
  const RecordPrefix prefix = record.prefix();
  const KeyUse use{header.timestamp_ns, prefix.principal, fingerprint_of(record, genesis_.hash_secret)};
  if (StoredReply* const known = find_key(header.requester, header.request, shard, header.timestamp_ns)) {
    if (known->keyed.use.fingerprint != use.fingerprint) return {Verdict::mismatch};
    if (known->state == RequestState::running && prefix.route != RouteId::none)
      key_waiters_.emplace(known, prefix.route);
    return duplicate_of(*known);
  }
  if (!store_.has_own_room(ReplyStore::small, shard, ReplyStore::request_bytes + assured_bytes)) {
    const std::uint64_t held = holdings_.held(use.principal, ReplyStore::small, shard);
    const Room room =
        store_.room(ReplyStore::small, shard, {use.principal, held, ReplyStore::request_bytes, assured_bytes});
    if (room != Room::yes) return {room == Room::no ? Verdict::keys_full : Verdict::undecided};
  }
  StoredReply& stored = create(header.requester, header.request, prefix.route, shard);
  add_key(stored, use, header.seq);
  return {Verdict::fresh, &stored};
}

[[gnu::noinline]] RequestAdmission SessionTable::look_up_request(const RecordView& lookup, std::uint32_t shard) {
  const RecordHeader& record = *lookup.header;
  if (record.requester.is_key()) {
    StoredReply* const known = find_key(record.requester, record.request, shard, record.timestamp_ns);
    if (known == nullptr) return {Verdict::unknown};
    if (!lookup.payload.empty() && known->keyed.use.fingerprint != fingerprint_of(lookup, genesis_.hash_secret))
      return {Verdict::mismatch};
    if (known->state == RequestState::running) key_waiters_.emplace(known, record_prefix(record).route);
    return duplicate_of(*known);
  }
  Session* const session = find(record.requester.session());
  if (session == nullptr) return {Verdict::no_session};
  if (record.request >= session->ack_below && find_request(*session, record.request, shard) == nullptr)
    return {Verdict::unknown};
  return admit_older(*session, record, shard);
}

/// Removes and returns a connection that waits for a key's reply. Returns nullopt if there is none.
[[gnu::noinline]] std::optional<RouteId> SessionTable::take_key_waiter(const StoredReply& stored) {
  const auto waiter = key_waiters_.extract(&stored);
  return waiter ? std::optional(waiter.mapped()) : std::nullopt;
}

StoredReply*& SessionTable::bucket_of(Requester requester, std::uint64_t request) {
  if (keys_.empty()) [[unlikely]] {
    // The limit bounds the number of keys, so the index never needs to grow. Only its used pages take memory.
    constexpr std::uint64_t keys_per_bucket = 4;
    keys_.resize(genesis_.shards);
    bucket_mask_ = std::bit_floor(genesis_.reply_bytes / ReplyStore::request_bytes / keys_per_bucket) - 1;
    buckets_.reserve(bucket_mask_ + 1);
  }
  return buckets_[hash_(request, requester.bits()) & bucket_mask_];
}

/// Ignores a key that has expired at `now_ns` but has not been removed yet.
[[gnu::noinline]] StoredReply* SessionTable::find_key(Requester requester, std::uint64_t request, std::uint32_t shard,
                                                      std::int64_t now_ns) {
  for (StoredReply* stored = bucket_of(requester, request); stored != nullptr; stored = stored->keyed.next_in_bucket) {
    const bool is_same_key = stored->request == request && stored->requester == requester && stored->shard == shard;
    if (is_same_key && !has_expired(*stored, now_ns)) return stored;
  }
  return nullptr;
}

bool SessionTable::has_expired(const StoredReply& stored, std::int64_t now_ns) const {
  return stored.state != RequestState::running &&
         now_ns > stored.keyed.use.time_ns + std::int64_t{genesis_.idempotency_window_ms} * 1'000'000;
}

void SessionTable::add_key(StoredReply& stored, const KeyUse& use, std::uint64_t seq) {
  stored.keyed.route = stored.route;  // `seq` shares its storage with `route`.
  stored.seq = seq;
  stored.keyed.use = use;
  stored.keyed.next_in_bucket = std::exchange(bucket_of(stored.requester, stored.request), &stored);
  keys_[stored.shard].push_back(&stored);
  store_.charge(ReplyStore::small, stored.shard, assured_bytes);
  holdings_.add(use.principal, ReplyStore::small, stored.shard, ReplyStore::request_bytes + assured_bytes);
  digests_[stored.shard] += hash_of_key(stored.request, use);
  next_expiry_ns_ = std::min(next_expiry_ns_, use.time_ns + std::int64_t{genesis_.idempotency_window_ms} * 1'000'000);
}

/// Removes up to `limit` expired keys from each shard. A key whose request still runs moves to the end of its queue.
void SessionTable::expire_keys(std::int64_t now_ns, std::uint64_t limit) {
  const std::int64_t window_ns = std::int64_t{genesis_.idempotency_window_ms} * 1'000'000;
  next_expiry_ns_ = INT64_MAX;
  futile_expiry_ns_ = now_ns;
  for (std::uint32_t shard = 0; shard < genesis_.shards; ++shard) {
    Keys& queue = keys_[shard];
    if (queue.empty()) continue;
    for (std::uint64_t left = std::min<std::uint64_t>(limit, queue.size()); left != 0; --left) {
      StoredReply& stored = *queue.front();
      if (now_ns <= stored.keyed.use.time_ns + window_ns) break;
      queue.pop_front();
      if (stored.state == RequestState::running) {
        queue.push_back(&stored);
        continue;
      }
      LOCKSTEP_ASSERT(has_expired(stored, now_ns), "a key must be kept for its whole window");
      StoredReply** link = &bucket_of(stored.requester, stored.request);
      while (*link != &stored) link = &(*link)->keyed.next_in_bucket;
      *link = stored.keyed.next_in_bucket;
      holdings_.subtract(stored.keyed.use.principal, ReplyStore::small, shard, ReplyStore::request_bytes);
      digests_[shard] -= hash_of_key(stored.request, stored.keyed.use);
      destroy(stored);
      futile_expiry_ns_ = 0;
    }
    if (!queue.empty()) next_expiry_ns_ = std::min(next_expiry_ns_, queue.front()->keyed.use.time_ns + window_ns);
  }
}

void SessionTable::return_assured(const StoredReply& stored) {
  store_.refund(ReplyStore::small, stored.shard, assured_bytes);
  holdings_.subtract(stored.keyed.use.principal, ReplyStore::small, stored.shard, assured_bytes);
}

// Replies.

inline StoredReply& SessionTable::create(Requester requester, std::uint64_t request, RouteId route,
                                         std::uint32_t shard) {
  store_.charge(ReplyStore::small, shard, ReplyStore::request_bytes);
  ++running_;
  StoredReply& stored = *::new (static_cast<void*>(store_.allocate())) StoredReply;
  stored.requester = requester;
  stored.request = request;
  stored.hash = 0;
  stored.route = route;
  stored.length = stored.message_type = 0;
  stored.trap = TrapKind::none;
  stored.kind = EffectKind::nothing;
  stored.state = RequestState::running;
  stored.shard = static_cast<std::uint16_t>(shard);
  stored.waiters = 1;
  return stored;
}

[[gnu::noinline]] StoredReply* SessionTable::find_running(Requester requester, std::uint64_t request,
                                                          std::uint32_t shard) {
  StoredReply* stored = nullptr;
  if (requester.is_key()) [[unlikely]] {
    stored = find_key(requester, request, shard, INT64_MAX);
  } else if (const Session* const owner = find(requester.session())) {
    stored = find_request(*owner, request, shard);
  }
  return stored != nullptr && stored->state == RequestState::running ? stored : nullptr;
}

bool SessionTable::store(StoredReply& stored, const EffectHeader& reply, std::uint64_t hash) {
  if (reply.length > StoredReply::inline_bytes || stored.requester.is_key()) [[unlikely]]
    return store_other(stored, reply, hash);
  complete(stored, reply, hash);
  return true;
}

[[gnu::noinline]] bool SessionTable::store_other(StoredReply& stored, const EffectHeader& reply, std::uint64_t hash) {
  LOCKSTEP_ASSERT(stored.state == RequestState::running, "only the first reply to a request may be stored");
  const Room room = room_for_reply(stored, reply.length);
  if (room == Room::unknown) return false;
  if (stored.requester.is_key()) {
    return_assured(stored);
    first_key_waiter_ = stored.keyed.route;
  }
  if (room == Room::yes) {
    complete(stored, reply, hash);
  } else {
    --running_;
    mark_lost(stored);
  }
  return true;
}

Room SessionTable::room_for_reply(const StoredReply& stored, std::uint32_t length) {
  const ReplyStore::Pool pool = pool_of(length);
  const std::uint64_t bytes = chunk_bytes_for(length);
  if (stored.requester.is_key()) {
    if (pool == ReplyStore::small) return Room::yes;
    const Principal principal = stored.keyed.use.principal;
    return store_.room(pool, stored.shard, {principal, holdings_.held(principal, pool, stored.shard), bytes});
  }
  const Session& session = *find(stored.requester.session());
  // `chunked_bytes` covers all shards of this executor, so it serves only to skip the exact count.
  if (session.chunked_bytes + length > genesis_.session_reply_bytes &&
      chunked_bytes_in(session, stored.shard) + length > genesis_.session_reply_bytes)
    return Room::no;
  if (store_.has_own_room(pool, stored.shard, bytes)) return Room::yes;
  // Eviction divides the large pool among the anonymous sessions.
  const std::uint64_t window = pool == ReplyStore::small ? stored.request - session.ack_below : 0;
  const ReplyStore::Claim claim = claim_of(session, pool, stored.shard, bytes, window);
  const Room room = store_.room(pool, stored.shard, claim);
  if (room != Room::no || pool == ReplyStore::small) return room;
  return evict_large_replies(session, stored.shard, claim) ? Room::yes : Room::no;
}

/// Returns the total size of a session's replies in one shard that are not inline.
std::uint64_t SessionTable::chunked_bytes_in(const Session& session, std::uint32_t shard) {
  std::uint64_t bytes = 0;
  if (session.chunked_bytes == 0) return bytes;
  for (const StoredReply* const stored : unacknowledged(session))
    if (stored->shard == shard && stored->has_chunks()) bytes += stored->length;
  return bytes;
}

/// Frees at least the bytes of a claim by discarding large replies of sessions in one shard, or returns false. Their
/// requests stay recorded, so a retry is not executed a second time. Another principal loses replies only if it has no
/// reserve, and holds more than both the claimant would and the shard's own part.
bool SessionTable::evict_large_replies(const Session& wanting, std::uint32_t shard, const ReplyStore::Claim& claim) {
  // This reads every session. In a batch, a shard does it once for the large holders, and once for all others.
  const std::uint64_t own_bytes = store_.own_bytes(ReplyStore::large);
  const std::size_t turn = 2 * std::size_t{shard} + (claim.held_bytes > own_bytes ? 1 : 0);
  has_evicted_.resize(2 * std::size_t{genesis_.shards});
  if (has_evicted_[turn]) return false;
  has_evicted_[turn] = true;
  const auto is_exposed = [&](Principal principal, std::uint64_t session_bytes) {
    if (principal == wanting.principal) return true;
    const std::uint64_t held =
        principal == anonymous ? session_bytes : holdings_.held(principal, ReplyStore::large, shard);
    return !has_reserve(principal) && held > std::max(own_bytes, claim.held_bytes + claim.bytes);
  };
  std::vector<MemoryHolder> holders;
  std::uint64_t evictable_bytes = 0;
  for (const auto& [number, session] : sessions_) {
    if (session.chunked_bytes == 0) continue;
    std::uint64_t held = 0;
    for (const StoredReply* const stored : unacknowledged(session))
      if (stored->shard == shard && pool_of(stored->length) == ReplyStore::large)
        held += chunk_bytes_for(stored->length);
    if (held == 0 || !is_exposed(session.principal, held)) continue;
    holders.push_back({number, held, wanting.last_activity_ns - session.last_activity_ns});
    evictable_bytes += held;
  }
  if (evictable_bytes < claim.bytes) return false;
  for (const MemoryHolder& victim : choose_memory_victims(std::move(holders), evictable_bytes - claim.bytes)) {
    for (StoredReply* const stored : unacknowledged(*find(victim.id)))
      if (stored->shard == shard && pool_of(stored->length) == ReplyStore::large) mark_lost(*stored);
  }
  return true;
}

inline void SessionTable::complete(StoredReply& stored, const EffectHeader& reply, std::uint64_t hash) {
  --running_;
  stored.state = RequestState::replied;
  stored.length = reply.length;
  stored.message_type = reply.message_type;
  stored.trap = reply.trap;
  stored.kind = reply.kind;
  stored.hash = hash;
  digests_[stored.shard] += hash;
  if (stored.has_chunks()) return keep_payload(stored, reply);
  if (reply.length != 0) copy_units(stored.payload, reply.body().data(), padded_bytes(reply.length));
}

/// Adds the chunks of a reply to what its shard, session and principal hold, or subtracts them.
inline void SessionTable::count_payload(const StoredReply& stored, int sign) {
  const ReplyStore::Pool pool = pool_of(stored.length);
  const std::uint64_t bytes = static_cast<std::uint64_t>(sign) * chunk_bytes_for(stored.length);
  store_.charge(pool, stored.shard, bytes);
  if (stored.requester.is_key()) return holdings_.add(stored.keyed.use.principal, pool, stored.shard, bytes);
  Session& session = *find(stored.requester.session());
  session.chunked_bytes += static_cast<std::uint64_t>(sign) * stored.length;
  if (session.principal != anonymous) holdings_.add(session.principal, pool, stored.shard, bytes);
}

[[gnu::noinline]] void SessionTable::keep_payload(StoredReply& stored, const EffectHeader& reply) {
  count_payload(stored, 1);
  ReplyChunk** link = &stored.chunks;
  for (std::span<const std::byte> rest = reply.body(); !rest.empty(); link = &(*link)->next) {
    *link = store_.allocate();
    const std::size_t bytes = std::min(rest.size(), sizeof(ReplyChunk::data));
    std::memcpy((*link)->data, rest.data(), bytes);
    rest = rest.subspan(bytes);
  }
  *link = nullptr;
}

[[gnu::noinline]] void SessionTable::free_payload(StoredReply& stored) {
  count_payload(stored, -1);
  for (ReplyChunk* chunk = stored.chunks; chunk != nullptr;) store_.free(std::exchange(chunk, chunk->next));
}

void SessionTable::mark_lost(StoredReply& stored) {
  if (stored.has_chunks()) free_payload(stored);
  digests_[stored.shard] -= stored.hash;
  stored.hash = hash_of_lost(stored.requester, stored.request);
  digests_[stored.shard] += stored.hash;
  stored.state = RequestState::lost;
  stored.length = stored.message_type = 0;
  stored.trap = TrapKind::none;
  stored.kind = EffectKind::nothing;
}

inline void SessionTable::destroy(StoredReply& stored) {
  if (stored.has_chunks()) free_payload(stored);
  if (stored.state == RequestState::running) --running_;
  digests_[stored.shard] -= stored.hash;
  store_.refund(ReplyStore::small, stored.shard, ReplyStore::request_bytes);
  store_.free(&stored);
}

/// Writes the payload, padded with zeros to a multiple of 16 bytes.
void SessionTable::copy_out(const StoredReply& stored, std::byte* payload) const {
  if (!stored.has_chunks()) return copy_padded(payload, {stored.payload, stored.length});
  std::memset(payload + padded_bytes(stored.length) - 16, 0, 16);
  const ReplyChunk* chunk = stored.chunks;
  for (std::size_t done = 0; done < stored.length; done += sizeof chunk->data, chunk = chunk->next)
    std::memcpy(payload + done, chunk->data, std::min(stored.length - done, sizeof chunk->data));
}

const EffectHeader* SessionTable::load(StoredReply& stored, EffectStage& stage) {
  copy_out(stored, stage.replace_by(header_of(stored)));
  const auto& reply = frame_at<EffectHeader>(stage.staged());
  if (effect_hash(reply, stored.requester, stored.request) == stored.hash) return &reply;
  note_corrupt(stored, reply);
  return nullptr;
}

void SessionTable::note_corrupt(const StoredReply& stored, const EffectHeader& reply) {
  if (recorder_ != nullptr) recorder_->record_corrupt_reply(stored.seq, reply);
  corrupt_shard_ = stored.shard;
  if (alarm_ != nullptr) alarm_->raise(CorruptionAlarm::stored_reply);

  corrupt_replies_.add();
  if (corrupt_replies() > 10) return;
  log(LogLevel::error, "executor",
      "the stored reply to request {} of session {} does not match its checksum; test the host's memory",
      stored.request, stored.requester.bits());
}

void SessionTable::expose_corruption() {
  if (const auto shard = std::exchange(corrupt_shard_, std::nullopt)) digests_[*shard] += 1;
}

// Snapshots.

std::uint64_t SessionTable::saved_bytes(std::uint32_t shard) const {
  return store_.used_bytes(ReplyStore::small, shard) + store_.used_bytes(ReplyStore::large, shard) +
         (shard == 0 ? size() * sizeof(SavedSession) : 0);
}

void SessionTable::save(std::span<SavedTables> tables) {
  std::vector<const Session*> sorted;
  for (const auto& [number, session] : sessions_) sorted.push_back(&session);
  std::ranges::sort(sorted, {}, &Session::number);
  if (placement_.executor_of(0) == executor_) {
    std::vector<std::byte>& image = tables[0].image;
    reinterpret_cast<TablesHeader*>(image.data())->sessions = static_cast<std::uint32_t>(size());
    for (const SavedSession* const session : sorted) {
      image.insert(image.end(), object_bytes(*session).begin(), object_bytes(*session).end());
      tables[0].digest += hash_of_session(*session);
    }
  }
  for (const Session* const session : sorted)
    for (const StoredReply* const stored : unacknowledged(*session)) save_reply(*stored, tables[stored->shard]);
  for (const Keys& keys : keys_)
    for (const StoredReply* const stored : keys) save_reply(*stored, tables[stored->shard]);
}

void SessionTable::save_reply(const StoredReply& stored, SavedTables& tables) {
  SavedReply fields{
      .requester = stored.requester, .request = stored.request, .state = stored.state, .reply = header_of(stored)};
  if (stored.requester.is_key()) {
    fields.key = stored.keyed.use;
    fields.seq = stored.seq;
    tables.digest += hash_of_key(stored.request, stored.keyed.use);
  } else if (stored.state == RequestState::running) {
    fields.route = stored.route;
    fields.waiters = stored.waiters;
  }
  const std::size_t offset = tables.image.size();
  tables.image.resize(offset + fields.size());
  auto& saved = *::new (static_cast<void*>(&tables.image[offset])) SavedReply(fields);
  copy_out(stored, reinterpret_cast<std::byte*>(&saved + 1));
  if (stored.state == RequestState::running) return;
  const std::uint64_t hash = hash_of_saved(saved);
  if (hash != stored.hash) note_corrupt(stored, saved.reply);
  tables.digest += hash;
}

std::uint64_t digest_of_tables(const TablesView& tables) {
  std::uint64_t digest = digest_of_blocked(tables.blocked) + digest_of_deferred(tables.deferred.rest);
  for (const SavedSession& session : tables.sessions) digest += hash_of_session(session);
  for (const SavedReply& saved : tables.replies) {
    if (saved.requester.is_key()) digest += hash_of_key(saved.request, saved.key);
    if (saved.state != RequestState::running) digest += hash_of_saved(saved);
  }
  return digest;
}

Result<void> SessionTable::restore_sessions(std::span<const SavedSession> sessions) {
  for (const SavedSession& saved : sessions) {
    if (!Requester::of_session(saved.number).is_session() || sessions_.contains(saved.number))
      return fail(ErrorCode::corrupt, fmt::format("session {} is invalid or occurs twice", saved.number));
    Session& session = sessions_[saved.number];
    session = {saved, {}};
    hash_session(session, 1);
  }
  return {};
}

Result<void> SessionTable::restore_replies(std::uint32_t shard, PackedItems<SavedReply> replies) {
  for (const SavedReply& saved : replies) {
    Session* const session = look_up(saved.requester.session());
    const bool is_new = session != nullptr && find_request(*session, saved.request, shard) == nullptr;
    const bool is_valid = (is_new || saved.requester.is_key()) && saved.state <= RequestState::lost &&
                          saved.reply.length <= genesis_.message_bytes;
    if (!is_valid)
      return fail(ErrorCode::corrupt, fmt::format("the stored reply to request {} of session {} is invalid",
                                                  saved.request, saved.requester.bits()));
    StoredReply& stored = create(saved.requester, saved.request, saved.route, shard);
    stored.waiters = saved.waiters;
    if (is_new) {
      if (session->principal != anonymous) hold_request(session->principal, shard);
      queue_capacity_ -= session->replies.capacity();
      const auto position = static_cast<std::ptrdiff_t>(position_after(*session, saved.request));
      session->highest_request = std::max(session->highest_request, saved.request);
      session->replies.insert(session->replies.begin() + position, &stored);
      queue_capacity_ += session->replies.capacity();
    } else {
      add_key(stored, saved.key, saved.seq);
    }
    if (saved.state == RequestState::running) continue;
    if (!is_new) return_assured(stored);
    complete(stored, saved.reply, effect_hash(saved.reply, saved.requester, saved.request));
    if (saved.state == RequestState::lost) mark_lost(stored);
  }
  return {};
}

}  // namespace lockstep
