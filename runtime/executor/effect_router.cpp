// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/effect_router.hpp"

#include <cstring>
#include <new>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {
namespace {

/// Queued replies and messages are made visible to the receiving threads in groups of this size, and at the end of
/// every Executor::step().
constexpr std::uint32_t publish_interval = 32;

Outcome outcome_of(EffectKind kind) {
  switch (kind) {
    case EffectKind::reply:
      return Outcome::reply;
    case EffectKind::trap:
      return Outcome::trapped;
    case EffectKind::incomplete:
      return Outcome::incomplete;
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

EffectRouter::EffectRouter(const Options& options, const Genesis& genesis, SessionManager& session_manager,
                           Backlog& backlog)
    : options_(options), shards_(genesis.shards), session_manager_(session_manager), backlog_(backlog) {
  const std::size_t longest = effect_bytes(genesis.message_bytes);
  for (const ByteRing* ring : options_.replies) {
    LOCKSTEP_ASSERT(ring->max_frame_bytes() >= longest, "reply ring must fit the largest message");
  }
  if (options_.executors == 1 || !options_.has_sends) return;
  LOCKSTEP_ASSERT(options_.message_rings != nullptr && options_.message_rings->executors() == options_.executors,
                  "executors that exchange messages require message rings");
  for (std::uint32_t index = 0; index < options_.executors; ++index) {
    if (index == options_.index) continue;
    peers_.push_back({.inbound = &options_.message_rings->ring(index, options_.index),
                      .outbound = &options_.message_rings->ring(options_.index, index)});
    LOCKSTEP_ASSERT(peers_.back().outbound->max_frame_bytes() >= longest, "message ring must fit the largest message");
  }
}

bool EffectRouter::flush() {
  while (!outbox_.effects.empty()) {
    const auto& effect = frame_at<EffectHeader>(outbox_.effects);
    if (!put(effect)) return false;
    ++progress_;
    outbox_.effects = outbox_.effects.subspan(effect_bytes(effect.length));
    if (++unpublished_ == publish_interval) publish();
  }
  return true;
}

bool EffectRouter::put(const EffectHeader& effect) {
  if (effect.kind == EffectKind::send) return put_message(effect);
  if (effect.kind == EffectKind::session) {
    const bool is_solicited = replies_to_frame(static_cast<SessionEvent>(effect.detail));
    return put_frame({.route = effect.request, .replies = is_solicited ? 1U : 0U}, effect);
  }
  if (effect.session == 0) return true;  // No client is waiting, as when a timer caused the reply.
  // Several actors may reply to one request, and only the first reply counts. Forward this reply to the shard that
  // received the request, which chooses the first one deterministically.
  if (effect.origin != outbox_.shard) return put_message(effect);
  if (is_durable(effect.session)) return put_session_reply(effect);
  session_manager_.note_reply(effect);
  return put_frame({.route = effect.session, .replies = 1}, effect);
}

bool EffectRouter::put_session_reply(const EffectHeader& effect) {
  do {
    const SessionManager::Recipient* const to = session_manager_.recipient(effect);
    if (to == nullptr) return true;
    if (!put_frame(*to, effect)) return false;
  } while (session_manager_.next_recipient(effect));
  return true;
}

bool EffectRouter::put_frame(const SessionManager::Recipient& to, const EffectHeader& effect) {
  if (to.route == 0 || options_.replies.empty()) return true;
  std::size_t perimeter = perimeter_of(to.route);
  // A replayed record may come from a node that had more client I/O threads than this one.
  if (perimeter >= options_.replies.size()) perimeter %= options_.replies.size();
  ByteRing& ring = *options_.replies[perimeter];
  const std::span<std::byte> buffer = ring.claim(sizeof(ReplyFrame) + effect.length);
  if (buffer.empty()) return false;
  const bool is_event = effect.kind == EffectKind::session;
  // Construct in place: copying a freshly written struct would stall on store forwarding.
  ::new (static_cast<void*>(buffer.data())) ReplyFrame{
      .route = to.route,
      .request = is_event ? effect.session : effect.request,
      .message_type = effect.message_type,
      .length = effect.length,
      .outcome = outcome_of(effect.kind),
      .replies = static_cast<std::uint16_t>(to.replies),
      .detail = effect.trap != TrapKind::none ? static_cast<std::uint32_t>(effect.trap) : std::uint32_t{effect.detail}};
  std::memcpy(buffer.data() + sizeof(ReplyFrame), &effect + 1, effect.length);
  return true;
}

bool EffectRouter::put_message(const EffectHeader& effect) {
  const std::span frame(reinterpret_cast<const std::byte*>(&effect), effect_bytes(effect.length));
  const std::uint32_t shard = receiving_shard(effect, shards_);
  const std::uint32_t owner = executor_of(shard, options_.executors);
  if (owner == options_.index) {
    mailboxes_[pass_ % 2].add(shard, frame);
  } else {
    const Peer& peer = peers_[owner < options_.index ? owner : owner - 1];
    const std::span<std::byte> buffer = peer.outbound->claim(frame.size());
    if (buffer.empty()) return false;
    std::memcpy(buffer.data(), frame.data(), frame.size());
  }
  backlog_.note_sent(outbox_.shard, effect);
  return true;
}

void EffectRouter::publish() {
  for (ByteRing* ring : options_.replies) ring->publish();
  for (const Peer& peer : peers_) peer.outbound->publish();
  unpublished_ = 0;
}

void EffectRouter::take_inbound() {
  for (Peer& peer : peers_) {
    for (auto frame = peer.inbound->peek(); !frame.empty(); frame = peer.inbound->peek()) {
      if (frame.size() == sizeof(PassReport)) {
        peer.reports[peer.passes_closed % 2] = frame_at<PassReport>(frame);
        ++peer.passes_closed;
      } else {
        const std::uint32_t shard = receiving_shard(frame_at<EffectHeader>(frame), shards_);
        mailboxes_[peer.passes_closed % 2].add(shard, frame);
      }
      peer.inbound->release();
      ++progress_;
    }
    peer.inbound->flush();
  }
}

bool EffectRouter::close_pass() {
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
  take_inbound();
  PassReport all = backlog_.report();
  for (const Peer& peer : peers_) {
    if (peer.passes_closed <= pass_) return std::nullopt;
    all.merge(peer.reports[pass_ % 2]);
  }
  if (all.sent) mailboxes_[pass_ % 2].sort(all.out_of_order);
  ++pass_;
  return all;
}

}  // namespace lockstep
