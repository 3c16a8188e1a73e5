// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/effect_router.hpp"

#include <algorithm>
#include <cstring>
#include <new>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/placement.hpp"

namespace lockstep {
namespace {

/// Queued messages are made visible to the other executors in groups of this size, and at the end of every
/// Executor::step().
constexpr std::uint32_t publish_interval = 32;

constexpr EffectHeader empty_reply{.kind = EffectKind::nothing};

Outcome outcome_of(EffectKind kind) {
  switch (kind) {
    case EffectKind::reply:
      return Outcome::reply;
    case EffectKind::trap:
      return Outcome::trapped;
    case EffectKind::incomplete:
      return Outcome::incomplete;
    case EffectKind::stuck:
      return Outcome::stuck;
    default:
      return Outcome::no_reply;
  }
}

/// Returns true if a handler's output contains a result for the client, and not only messages to other actors.
bool has_reply(std::span<const std::byte> effects) {
  for (const EffectHeader& effect : Effects{effects})
    if (effect.kind != EffectKind::send) return true;
  return false;
}

}  // namespace

EffectRouter::EffectRouter(const Options& options, const Genesis& genesis, SessionTable& sessions, Backlog& backlog)
    : options_(options),
      shards_(genesis.shards),
      sessions_(sessions),
      backlog_(backlog),
      lead_mask_(options.gate != nullptr ? options.gate->max_lead() - 1 : 0),
      starts_((lead_mask_ + 1) * options.replies.size()) {
  if (options_.replies.empty()) options_.own_routes = RouteFilter::none();
  waiting_.reserve(4096);
  for (const ByteRing* ring : options_.replies) {
    LOCKSTEP_ASSERT(ring->max_frame_bytes() >= sizeof(ReplyFrame) + genesis.message_bytes + sizeof(std::uint64_t),
                    "reply ring must fit the largest message");
  }

  const std::uint32_t executors = options_.placement->executors();
  if (executors == 1 || !options_.has_sends) return;
  LOCKSTEP_ASSERT(options_.message_rings != nullptr && options_.message_rings->executors() == executors,
                  "executors that exchange messages require message rings");
  for (std::uint32_t index = 0; index < executors; ++index) {
    if (index == options_.index) continue;
    peers_.push_back({.inbound = &options_.message_rings->ring(index, options_.index),
                      .outbound = &options_.message_rings->ring(options_.index, index)});
    LOCKSTEP_ASSERT(peers_.back().outbound->max_frame_bytes() >= Envelope::max_bytes(genesis.message_bytes),
                    "message ring must fit the largest message");
  }
}

void EffectRouter::route_request(std::span<const std::byte> effects, const Delivery& request, Shard& shard,
                                 StoredReply* stored) {
  if (effects.empty()) [[unlikely]] {
    if (delays_empty_reply_) {
      delays_empty_reply_ = false;
      return await_reply(request);
    }
    effects = object_bytes(empty_reply);
  } else if (frame_at<EffectHeader>(effects).kind == EffectKind::send && !has_reply(effects)) {
    await_reply(request);  // A later handler may reply.
  }
  route(effects, request, shard, stored);
}

void EffectRouter::route(std::span<const std::byte> effects, const Delivery& cause, Shard& shard, StoredReply* stored) {
  const std::byte* const end = effects.data() + effects.size();
  for (const std::byte* at = effects.data(); at != end;) {
    const auto& effect = *reinterpret_cast<const EffectHeader*>(at);
    const std::byte* const next = at + effect.size();
    const std::uint64_t hash = effect_hash(effect, cause.requester, cause.request);

    // Several actors may reply to one request. Its origin chooses the first reply, which makes the choice
    // deterministic.
    const bool goes_to_shard =
        effect.kind == EffectKind::send || (cause.origin != shard.number && !cause.requester.is_none());
    const bool is_routed = goes_to_shard ? put_message(effect, cause, shard.number)
                                         : put_reply(effect, cause, hash, std::exchange(stored, nullptr));
    if (!is_routed) [[unlikely]]
      return block({at, end}, cause, shard);

    // Only the node that has the connection knows when the request of a connection needs an empty reply.
    const bool is_known_to_all = effect.kind != EffectKind::nothing || cause.requester.is_deduplicated();
    if (is_known_to_all) shard.add_effect(hash);
    at = next;
  }
}

[[gnu::noinline]] void EffectRouter::route_for_participant(std::span<const std::byte> sends, const Address& sender,
                                                           Shard& shard, const Delivery& cause) {
  Delivery own = cause;
  own.target = sender;
  route(sends, own, shard);
  LOCKSTEP_ASSERT(!is_blocked_, "a single executor must have room for every actor message");

  // Pausing only the sender's shard would not slow the transactions that invoke it.
  if (const std::uint32_t first = shard_of(cause.target, shards_); first != shard.number)
    backlog_.charge(first, cause.cause_seq, sends.size());
}

[[gnu::noinline]] void EffectRouter::block(std::span<const std::byte> effects, const Delivery& cause, Shard& shard) {
  unrouted_ = {effects, cause, &shard};
  is_blocked_ = true;
}

[[gnu::noinline]] bool EffectRouter::unblock() {
  const auto sent = std::ranges::find_if(
      unsent_, [this](const UnsentFrame& each) { return !try_send(each.frame, each.payload, each.seq); });
  progress_ += static_cast<std::uint64_t>(sent - unsent_.begin());
  unsent_.erase(unsent_.begin(), sent);
  if (!unsent_.empty()) return false;

  is_blocked_ = false;
  if (const UnroutedEffects rest = std::exchange(unrouted_, {}); !rest.effects.empty()) {
    route(rest.effects, rest.cause, *rest.shard);
    if (unrouted_.effects.size() != rest.effects.size()) ++progress_;
  }
  return !is_blocked_;
}

inline bool EffectRouter::put_reply(const EffectHeader& reply, const Delivery& cause, std::uint64_t hash,
                                    StoredReply* stored) {
  if (stored == nullptr && !cause.requester.is_deduplicated()) {
    if (cause.requester.is_none()) return true;  // No client is waiting, as when a timer caused the reply.
    if (!sessionless_.empty()) mark_answered(cause);
    send_reply({.route = cause.requester.connection(), .seq = cause.cause_seq}, cause.request, reply);
    return true;
  }

  // Only the first reply to a request counts. After it, the request is no longer running.
  if (stored == nullptr) stored = sessions_.find_running(cause.requester, cause.request, cause.origin);
  if (stored == nullptr) return true;

  if (!sessions_.store(*stored, reply, hash)) return false;
  sessions_.for_each_recipient(*stored, cause.cause_seq,
                               [&](const Recipient& to) { send_reply(to, cause.request, reply); });
  return true;
}

void EffectRouter::send_reply(const Recipient& to, std::uint64_t request, const EffectHeader& reply) {
  if (!options_.own_routes.contains(to.route)) return;
  send_to(to,
          {.route = to.route,
           .request = request,
           .message_type = reply.message_type,
           .length = reply.length,
           .outcome = outcome_of(reply.kind),
           .replies = to.replies,
           .detail = static_cast<std::uint32_t>(reply.trap)},
          reply.body().data());
}

void EffectRouter::send_rejection(const Recipient& to, std::uint64_t request, wire::WireError error) {
  send_to(to,
          {.route = to.route, .request = request, .outcome = Outcome::rejected, .detail = std::to_underlying(error)},
          nullptr);
}

inline void EffectRouter::send_to(const Recipient& to, const ReplyFrame& frame, const std::byte* payload) {
  if (wants_seq(to.route) && to.seq != 0) [[unlikely]]
    return send_with_seq(frame, payload, to.seq);
  send(frame, payload);
}

[[gnu::noinline]] void EffectRouter::send(const ReplyFrame& frame, const std::byte* payload) {
  send_or_block(frame, payload, 0);
}

[[gnu::noinline]] void EffectRouter::send_with_seq(const ReplyFrame& frame, const std::byte* payload,
                                                   std::uint64_t seq) {
  send_or_block(frame, payload, seq);
}

/// Inlined, so that a frame without a sequence number runs no code for `seq`, which is then 0.
[[gnu::always_inline]] inline void EffectRouter::send_or_block(const ReplyFrame& frame, const std::byte* payload,
                                                               std::uint64_t seq) {
  const bool has_connection_here = frame.route != RouteId::none && options_.own_routes.contains(frame.route);
  if (!has_connection_here) return;

  if (unsent_.empty() && try_send(frame, payload, seq)) return;
  unsent_.push_back({frame, payload, seq});
  is_blocked_ = true;
}

inline std::size_t EffectRouter::ring_of(RouteId route) const {
  const std::size_t perimeter = perimeter_of(route);
  // A replayed record may come from a node that had more client I/O threads than this one.
  return perimeter < options_.replies.size() ? perimeter : perimeter % options_.replies.size();
}

[[gnu::always_inline]] inline bool EffectRouter::try_send(const ReplyFrame& frame, const std::byte* payload,
                                                          std::uint64_t seq) {
  const bool has_seq = seq != 0;
  const std::uint32_t length = frame.length + (has_seq ? std::uint32_t{sizeof seq} : 0);
  const std::span<std::byte> buffer = options_.replies[ring_of(frame.route)]->claim(sizeof frame + length);
  if (buffer.empty()) return false;

  // Copy field by field: one wide load of a freshly written struct would stall on store forwarding.
  ::new (static_cast<void*>(buffer.data())) ReplyFrame{frame.route,   frame.request, frame.message_type, length,
                                                       frame.outcome, has_seq,       frame.replies,      frame.detail};
  if (frame.length != 0) std::memcpy(buffer.data() + sizeof frame, payload, frame.length);
  if (has_seq) std::memcpy(buffer.data() + sizeof frame + frame.length, &seq, sizeof seq);
  holds_replies_ = true;
  return true;
}

inline bool EffectRouter::put_message(const EffectHeader& effect, const Delivery& cause, std::uint32_t from) {
  // Inlined twice, so that a sender with an integer key runs no code for `key`.
  const auto put = [&](std::span<const std::byte> key) __attribute__((always_inline)) {
    const std::uint32_t shard =
        effect.kind == EffectKind::send ? shard_of({effect.target_type, 0, effect.target_key}, shards_) : cause.origin;
    // The outcome of a call takes the request back to the caller, which has not kept a copy.
    const auto request = effect.role == MessageRole::outcome ? cause.payload : std::span<const std::byte>{};
    const std::size_t effect_size = effect.size();
    const std::size_t bytes = offsetof(Envelope, effect) + effect_size + key.size() + padded_bytes(request.size());
    std::byte* const space = claim_message(shard, cause.cause_seq, bytes);
    if (space == nullptr) return false;

    auto& message = *reinterpret_cast<Envelope*>(space);
    copy_cause(message, cause);
    message.sender_key = cause.target.key;
    message.sender_type = cause.target.type;
    message.origin = cause.origin;
    message.shard = static_cast<std::uint16_t>(shard);
    message.sender_key_units = static_cast<std::uint8_t>(key.size() / 16);
    message.zero = 0;
    message.trailer_bytes = static_cast<std::uint32_t>(key.size() + request.size());

    std::memcpy(&message.effect, &effect, effect_size);
    std::byte* const trailer = space + offsetof(Envelope, effect) + effect_size;
    if (!key.empty()) std::memcpy(trailer, key.data(), key.size());
    if (!request.empty()) std::memcpy(trailer + key.size(), request.data(), padded_bytes(request.size()));

    backlog_.note_sent(from, cause, bytes, effect.trap != TrapKind::none);
    if (!peers_.empty()) count_unpublished();
    return true;
  };

  if (!cause.target.string_key.empty()) [[unlikely]]
    return put(cause.target.string_key.stored());
  return put({});
}

/// Returns space for an Envelope to `shard`, or null if the ring to its executor is full.
inline std::byte* EffectRouter::claim_message(std::uint32_t shard, std::uint64_t cause_seq, std::size_t bytes) {
  const std::uint32_t owner = peers_.empty() ? options_.index : options_.placement->executor_of(shard);
  if (owner == options_.index) return sending_->add(cause_seq, bytes);

  const std::span<std::byte> buffer = peers_[owner < options_.index ? owner : owner - 1].outbound->claim(bytes);
  return buffer.empty() ? nullptr : buffer.data();
}

inline void EffectRouter::count_unpublished() {
  ++unpublished_;
  if (unpublished_ == publish_interval) publish();
}

[[gnu::noinline]] void EffectRouter::publish() {
  for (const Peer& peer : peers_) peer.outbound->publish();
  unpublished_ = 0;
}

// Releasing replies.

void EffectRouter::begin_batch(std::uint64_t batch) {
  batch_ = batch;
  std::ranges::transform(options_.replies, starts_of(batch),
                         [](const ByteRing* ring) { return ring->claimed_position(); });
}

[[gnu::noinline]] void EffectRouter::release_held() {
  const std::uint64_t before = released_;
  released_ = options_.gate != nullptr ? options_.gate->release(options_.gate->finished()) : batch_;

  if (released_ >= batch_) {
    for (ByteRing* ring : options_.replies) ring->publish();
    holds_replies_ = false;
    ++progress_;
  } else if (released_ > before) {
    const std::uint64_t* start = starts_of(released_ + 1);
    for (ByteRing* ring : options_.replies) ring->publish_before(*start++);
    ++progress_;
  }
}

/// A ring that holds only replies of the running batch would never get room, so those are released early.
void EffectRouter::release_overflow() {
  if (unsent_.empty() || options_.gate == nullptr) return;
  const std::size_t ring = ring_of(unsent_.front().frame.route);
  if (options_.replies[ring]->is_consumed(starts_of(batch_)[ring])) options_.gate->release(batch_);
}

// Requests that wait for a reply from another actor.

inline void EffectRouter::await_reply(const Delivery& request) {
  const Waiting waiting{request.requester, request.request, request.origin, request.cause_seq};
  if (request.requester.is_deduplicated()) {
    waiting_.push_back(waiting);
  } else if (!request.requester.is_none()) {
    await_sessionless(waiting);
  }
}

[[gnu::noinline]] void EffectRouter::await_sessionless(const Waiting& request) {
  // Under backpressure, requests of different shards can run out of order.
  sessionless_.insert(std::ranges::upper_bound(sessionless_, request.seq, {}, &Waiting::seq), request);
}

[[gnu::noinline]] void EffectRouter::mark_answered(const Delivery& cause) {
  const auto found = std::ranges::lower_bound(sessionless_, cause.cause_seq, {}, &Waiting::seq);
  if (found == sessionless_.end()) return;

  const bool is_same_request = found->requester == cause.requester && found->request == cause.request;
  if (is_same_request) found->is_answered = true;
}

bool EffectRouter::report_deferred(const Envelope& deferred) {
  std::byte* const space = claim_message(deferred.origin, 0, sizeof(Envelope));
  if (space == nullptr) return false;

  ::new (static_cast<void*>(space)) Envelope{.requester = deferred.requester,
                                             .request = deferred.request,
                                             .shard = static_cast<std::uint16_t>(deferred.origin),
                                             .effect = {.kind = EffectKind::pending}};
  ++progress_;
  return true;
}

void EffectRouter::take_unanswered(std::vector<Waiting>& unanswered) {
  if (sessions_.running() == 0) waiting_.clear();
  if (!waiting_.empty() || !sessionless_.empty()) find_unanswered(unanswered);
}

[[gnu::noinline]] void EffectRouter::find_unanswered(std::vector<Waiting>& unanswered) {
  carried_over_.clear();
  for (const Mailbox::Entry& entry : received())
    carried_over_.emplace_back(entry.message->requester, entry.message->request, entry.message->shard);
  std::ranges::sort(carried_over_);

  const auto take = [&](const Waiting& each) {
    if (std::ranges::binary_search(carried_over_, std::tuple(each.requester, each.request, each.shard))) return false;
    unanswered.push_back(each);
    return true;
  };
  std::erase_if(waiting_, [&](const Waiting& each) {
    return sessions_.find_running(each.requester, each.request, each.shard) == nullptr || take(each);
  });

  std::ranges::sort(unanswered);  // The order must not depend on whether the requests came from a snapshot.
  // A key that expired and was used again can be listed twice, but a snapshot lists it once.
  const auto request_of = [](const Waiting& each) { return std::tuple(each.requester, each.request, each.shard); };
  unanswered.erase(std::ranges::unique(unanswered, {}, request_of).begin(), unanswered.end());

  std::erase_if(sessionless_, [&](const Waiting& each) { return each.is_answered || take(each); });
}

// Passes.

[[gnu::noinline]] void EffectRouter::take_inbound() {
  for (Peer& peer : peers_) {
    for (auto frame = peer.inbound->peek(); !frame.empty(); frame = peer.inbound->peek()) {
      if (frame.size() == sizeof(PassReport)) {
        peer.reports[peer.passes_closed % 2] = frame_at<PassReport>(frame);
        ++peer.passes_closed;
      } else {
        Mailbox& mailbox = mailboxes_[peer.passes_closed % 2];
        std::memcpy(mailbox.add(frame_at<Envelope>(frame).cause_seq, frame.size()), frame.data(), frame.size());
      }
      peer.inbound->release();
      ++progress_;
    }
    peer.inbound->flush();
  }
}

bool EffectRouter::close_pass() {
  if (peers_.empty()) return true;

  for (; next_report_ < peers_.size(); ++next_report_) {
    const std::span<std::byte> buffer = peers_[next_report_].outbound->claim(sizeof(PassReport));
    if (buffer.empty()) return false;
    std::memcpy(buffer.data(), &backlog_.report(), sizeof(PassReport));
    ++progress_;
  }

  publish();
  next_report_ = 0;
  return true;
}

std::optional<PassReport> EffectRouter::finish_pass() {
  if (!peers_.empty()) take_inbound();

  PassReport all = backlog_.report();
  for (const Peer& peer : peers_) {
    if (peer.passes_closed <= pass_) return std::nullopt;
    all.merge(peer.reports[pass_ % 2]);
  }

  if (all.has_sent()) sending_->sort(all.out_of_order);
  ++pass_;
  sending_ = &mailboxes_[pass_ % 2];
  return all;
}

}  // namespace lockstep
