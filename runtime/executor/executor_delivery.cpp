// SPDX-License-Identifier: Apache-2.0
// Routes effects to perimeters, other executors and the local mailbox, and receives messages from other executors.
#include <cstring>
#include <new>

#include "runtime/core/frames.hpp"
#include "runtime/executor/executor.hpp"

namespace lockstep {
namespace {

/// Rings are published after this many effects, and at the end of every step.
constexpr std::uint32_t publish_interval = 32;

template <class Frame>
const Frame& effect_frame_at(std::span<const std::byte> bytes) {
  return *reinterpret_cast<const Frame*>(bytes.data());
}

Outcome outcome_of(EffectKind kind) {
  switch (kind) {
    case EffectKind::reply:
      return Outcome::reply;
    case EffectKind::trap:
      return Outcome::trapped;
    case EffectKind::rejection:
      return Outcome::rejected;
    case EffectKind::session:
      return Outcome::session;
    case EffectKind::nothing:
    case EffectKind::send:
      break;
  }
  return Outcome::no_reply;
}

/// Returns true if the event responds to a client frame. Other events are unsolicited.
bool replies_to_frame(SessionEvent event) {
  return event != SessionEvent::moved && event != SessionEvent::expired;
}

}  // namespace

/// Delivers the last handler's effects. Returns false if a ring is full; the caller must retry.
bool Executor::flush() {
  while (!outbox_.empty()) {
    const auto& effect = effect_frame_at<EffectHeader>(outbox_);
    if (!put(effect)) return false;
    ++progress_;
    outbox_ = outbox_.subspan(effect_bytes(effect.length));
    if (++unpublished_ == publish_interval) publish();
  }
  return true;
}

bool Executor::put(const EffectHeader& effect) {
  if (effect.kind == EffectKind::send) return put_message(effect);
  if (effect.kind == EffectKind::session) {
    const bool is_solicited = replies_to_frame(static_cast<SessionEvent>(effect.detail));
    return put_frame({.route = effect.request, .replies = is_solicited ? 1U : 0U}, effect);
  }
  if (is_durable(effect.session)) return put_session_reply(effect);
  return put_frame({.route = effect.session, .replies = 1}, effect);
}

/// Routes a reply through the shard that received the request. Only that shard replies to the client.
bool Executor::put_session_reply(const EffectHeader& effect) {
  if (effect.origin != outbox_shard_) {
    // A trap for a message dropped after the last round cannot be forwarded. The request is completed by the next batch
    // that defers no messages.
    return phase_ == Phase::defer || put_message(effect);
  }
  const SessionManager::Recipient* const to = session_manager_.recipient(effect);
  if (to == nullptr) return true;
  if (!put_frame(*to, effect)) return false;
  session_manager_.delivered();
  return true;
}

bool Executor::put_frame(const SessionManager::Recipient& to, const EffectHeader& effect) {
  if (to.route == 0 || options_.replies.empty()) return true;
  std::size_t perimeter = perimeter_of(to.route);
  if (perimeter >= options_.replies.size()) perimeter %= options_.replies.size();  // Perimeter count differs.
  ByteRing& ring = *options_.replies[perimeter];
  const std::span<std::byte> buffer = ring.claim(sizeof(ReplyFrame) + effect.length);
  if (buffer.empty()) return false;
  const bool is_event = effect.kind == EffectKind::session;
  // Construct in place: copying a freshly written struct would stall on store forwarding.
  ::new (static_cast<void*>(buffer.data()))
      ReplyFrame{.route = to.route,
                 .request = is_event ? effect.session : effect.request,
                 .message_type = effect.message_type,
                 .length = effect.length,
                 .outcome = outcome_of(effect.kind),
                 .replies = static_cast<std::uint16_t>(to.replies),
                 .detail = effect.kind == EffectKind::trap ? static_cast<std::uint32_t>(effect.trap)
                                                           : std::uint32_t{effect.detail}};
  std::memcpy(buffer.data() + sizeof(ReplyFrame), &effect + 1, effect.length);
  return true;
}

bool Executor::put_message(const EffectHeader& effect) {
  const std::span frame(reinterpret_cast<const std::byte*>(&effect), effect_bytes(effect.length));
  const std::uint32_t shard = receiving_shard(effect, options_.genesis.shards);
  const std::uint32_t owner = executor_of(shard, options_.executors);
  sent_ = true;
  if (owner == options_.index) {
    mailboxes_[round_ % 2].add(shard, frame);
    return true;
  }
  const Peer& peer = peers_[owner < options_.index ? owner : owner - 1];
  const std::span<std::byte> buffer = peer.outbound->claim(frame.size());
  if (buffer.empty()) return false;
  std::memcpy(buffer.data(), frame.data(), frame.size());
  return true;
}

void Executor::publish() {
  for (ByteRing* ring : options_.replies) ring->publish();
  for (const Peer& peer : peers_) peer.outbound->publish();
  unpublished_ = 0;
}

void Executor::take_inbound() {
  for (Peer& peer : peers_) {
    for (auto frame = peer.inbound->peek(); !frame.empty(); frame = peer.inbound->peek()) {
      if (frame.size() == sizeof(RoundMarker)) {
        peer.sent[peer.rounds_closed % 2] = effect_frame_at<RoundMarker>(frame).sent != 0;
        ++peer.rounds_closed;
      } else {
        const std::uint32_t shard = receiving_shard(effect_frame_at<EffectHeader>(frame), options_.genesis.shards);
        mailboxes_[peer.rounds_closed % 2].add(shard, frame);
      }
      peer.inbound->release();
      ++progress_;
    }
    peer.inbound->flush();
  }
}

}  // namespace lockstep
