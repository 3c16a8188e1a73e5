// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/session_manager.hpp"

#include <algorithm>

#include "control_generated.h"
#include "lockstep/detail/message.hpp"
#include "lockstep/wire.hpp"
#include "runtime/executor/actor_messages.hpp"

namespace lockstep {
namespace {

SessionTable::Reply reply_of(const EffectHeader& effect) {
  return {effect.kind, effect.trap, effect.message_type, effect_payload(effect)};
}

[[gnu::noinline]] RequestAdmission admit_keyed(IdempotencyTable& keys, const RecordHeader& record) {
  const RecordPrefix prefix = record_prefix(record);
  const auto message =
      std::span(reinterpret_cast<const std::byte*>(&record + 1), record.length).subspan(prefix.stored_bytes());
  return keys.admit({.id = {record.session, record.request},
                     .seq = record.seq,
                     .time_ns = record.timestamp_ns,
                     .principal = prefix.principal,
                     .fingerprint = xxh3_64(message, record.message_type),
                     .route = prefix.route});
}

wire::WireError rejection_of(Verdict verdict) {
  switch (verdict) {
    case Verdict::lost:
      return wire::WireError::reply_lost;
    case Verdict::keys_full:
      return wire::WireError::window;
    case Verdict::mismatch:
    case Verdict::stale:
      return wire::WireError::stale;
    case Verdict::no_session:
      return wire::WireError::no_session;
    default:
      return wire::WireError::overload;
  }
}

/// Returns true if a handler's output contains a result for the client, and not only messages to other actors.
bool has_reply(std::span<const std::byte> effects) {
  while (!effects.empty()) {
    const auto& effect = *reinterpret_cast<const EffectHeader*>(effects.data());
    if (effect.kind != EffectKind::send) return true;
    effects = effects.subspan(effect_bytes(effect.length));
  }
  return false;
}

}  // namespace

std::uint32_t SessionManager::home_of(std::uint64_t session) const {
  return shard_of(xxh3_64(object_bytes(session)), genesis_.shards);
}

std::span<const std::byte> SessionManager::apply_record(const RecordView& record) {
  return record.header->kind == RecordKind::session_open ? open(record) : close(record);
}

std::span<const std::byte> SessionManager::open(const RecordView& record) {
  const RecordHeader& header = *record.header;
  const std::uint64_t secret = decode<control::SessionOpen>(record.payload.data()).secret();
  const std::uint64_t route = header.request;
  const bool is_new = header.session == 0;
  const std::uint64_t session = is_new ? header.seq : header.session;
  std::uint64_t moved_from = 0;
  bool done = false;
  for (const std::uint32_t shard : host_.owned()) {
    if (is_new) {
      done = table(shard).open(session, secret, route, header.timestamp_ns);
    } else {
      const auto before = table(shard).resume(session, secret, route, header.timestamp_ns);
      done = before.has_value();
      if (done && *before != route) moved_from = *before;
    }
  }
  if (is_new) return emit(session, route, done ? SessionEvent::opened : SessionEvent::rejected);
  return emit(session, route, done ? SessionEvent::resumed : SessionEvent::unknown, moved_from);
}

std::span<const std::byte> SessionManager::close(const RecordView& record) {
  const RecordHeader& header = *record.header;
  const auto reason = decode<control::SessionClose>(record.payload.data()).reason();
  std::optional<std::uint64_t> route;
  for (const std::uint32_t shard : host_.owned()) {
    // Ignore a client's close request if the session has since moved to another connection.
    if (reason == control::CloseReason::goodbye && table(shard).route_of(header.session) != header.request) continue;
    route = table(shard).close(header.session);
  }
  if (!route) return {};
  return emit(header.session, *route,
              reason == control::CloseReason::goodbye ? SessionEvent::closed : SessionEvent::expired);
}

std::span<const std::byte> SessionManager::emit(std::uint64_t session, std::uint64_t route, SessionEvent event,
                                                std::uint64_t moved_from) {
  const std::uint32_t home = home_of(session);
  if (!host_.owns(home)) return {};
  EffectHeader effect;
  effect.kind = EffectKind::session;
  effect.origin = home;
  effect.session = session;
  effect.request = route;
  effect.detail = static_cast<std::uint8_t>(event);
  EffectStage& output = host_.begin_own_effects();
  output.add_bytes(effect, {});
  if (moved_from != 0) {
    effect.request = moved_from;
    effect.detail = static_cast<std::uint8_t>(SessionEvent::moved);
    output.add_bytes(effect, {});
  }
  return host_.end_own_effects(home);
}

bool SessionManager::admit(const RecordHeader& record, std::uint32_t shard) {
  const SessionTable::Admission admission =
      is_keyed(record.session)
          ? admit_keyed(table(shard).keys(), record)
          : table(shard).admit(record.session, record.request, record.ack_distance, record.timestamp_ns);
  if (admission.verdict == Verdict::fresh) return true;
  admission_reply_ = {};
  if (admission.verdict != Verdict::attached) emit(record, shard, admission);
  return false;
}

void SessionManager::emit(const RecordHeader& record, std::uint32_t shard, const SessionTable::Admission& admission) {
  EffectHeader effect;
  effect.kind = EffectKind::rejection;
  effect.origin = shard;
  effect.cause_seq = record.seq;
  effect.cause_time_ns = record.timestamp_ns;
  effect.session = record.session;
  effect.request = record.request;
  if (admission.verdict == Verdict::replied) {
    effect.kind = admission.reply.kind;
    effect.trap = admission.reply.trap;
    effect.message_type = admission.reply.message_type;
  } else {
    effect.detail = static_cast<std::uint8_t>(rejection_of(admission.verdict));
  }
  host_.begin_own_effects().add_bytes(effect, admission.reply.payload);
  admission_reply_ = host_.end_own_effects(shard);
  recipient_ = Recipient{admission.route, 1};
}

std::span<const std::byte> SessionManager::settle(const Delivery& delivery, std::span<const std::byte> effects) {
  if (has_reply(effects)) return effects;
  if (!effects.empty()) {
    await_reply(delivery);
    return effects;
  }
  EffectHeader nothing;
  nothing.kind = EffectKind::nothing;
  nothing.origin = delivery.origin;
  nothing.cause_seq = delivery.cause_seq;
  nothing.cause_time_ns = delivery.stamp_ns;
  nothing.session = delivery.session;
  nothing.request = delivery.request;
  return stage(nothing, {});
}

void SessionManager::await_reply(const Delivery& request) {
  if (is_durable(request.session)) {
    table(request.origin).wait(request.session, request.request);
    has_waiting_ = true;
  } else if (request.session != 0) {
    // Keep the list sorted by sequence number. Under backpressure, requests of different shards can run out of order.
    const auto position = std::ranges::upper_bound(sessionless_, request.cause_seq, {}, &Sessionless::seq);
    sessionless_.insert(position, {request.cause_seq, request.session, request.request});
  }
}

void SessionManager::mark_answered(const EffectHeader& effect) {
  const auto found = std::ranges::lower_bound(sessionless_, effect.cause_seq, {}, &Sessionless::seq);
  if (found != sessionless_.end() && found->route == effect.session && found->request == effect.request)
    found->is_answered = true;
}

void SessionManager::forget_answered() {
  std::erase_if(sessionless_, [](const Sessionless& each) { return each.is_answered; });
  next_sessionless_ = 0;
}

/// Copies a reply to the output buffer. If the client's session is stored in the journal (durable), every replica
/// produces the same reply, so the reply is also added to the output hash that replicas compare.
std::span<const std::byte> SessionManager::stage(const EffectHeader& effect, std::span<const std::byte> payload) {
  EffectStage& output = host_.begin_own_effects();
  output.add_bytes(effect, payload);
  return is_durable(effect.session) ? host_.end_own_effects(effect.origin) : output.staged();
}

std::span<const std::byte> SessionManager::accept_forwarded_reply(const EffectHeader& effect) {
  if (is_durable(effect.session) && recipient(effect) == nullptr) return {};
  return stage(effect, effect_payload(effect));
}

void SessionManager::resume() {
  has_waiting_ = std::ranges::any_of(host_.owned(), [this](std::uint32_t shard) { return table(shard).has_waiting(); });
}

std::span<const std::byte> SessionManager::next_outstanding() {
  if (next_sessionless_ < sessionless_.size()) {
    const Sessionless& next = sessionless_[next_sessionless_++];
    return settle({.cause_seq = next.seq, .session = next.route, .request = next.request}, {});
  }
  if (!has_waiting_) return {};
  for (const std::uint32_t shard : host_.owned()) {
    const auto waiting = table(shard).take_waiting();
    if (!waiting) continue;
    Delivery delivery;
    delivery.origin = shard;
    delivery.session = waiting->session;
    delivery.request = waiting->request;
    return settle(delivery, {});
  }
  has_waiting_ = false;
  return {};
}

const SessionManager::Recipient* SessionManager::recipient(const EffectHeader& effect) {
  if (recipient_) return &*recipient_;
  if (is_keyed(effect.session)) [[unlikely]] {
    if (!table(effect.origin).keys().reply({effect.session, effect.request}, reply_of(effect))) return nullptr;
    // The request has an idempotency key. If no connection awaits its reply, return a dummy recipient instead of null.
    // Whether the result is null must be the same on all replicas, but their lists of waiting connections differ, for
    // example after a restart.
    return take_waiter(effect) ? &*recipient_ : &recipient_.emplace(0U, 0U);
  }
  const auto to = table(effect.origin).reply(effect.session, effect.request, reply_of(effect));
  // Copy field by field, for speed. The fields were just stored separately, and reading them with one wide load would
  // stall the CPU (failed store-to-load forwarding).
  return to ? &recipient_.emplace(to->route, to->replies) : nullptr;
}

bool SessionManager::take_waiter(const EffectHeader& effect) {
  const auto route = table(effect.origin).keys().take_waiter({effect.session, effect.request});
  if (route) recipient_.emplace(*route, 1U);
  return route.has_value();
}

}  // namespace lockstep
