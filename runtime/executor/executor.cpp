// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/executor.hpp"

#include <algorithm>
#include <cstring>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {
namespace {

template <class Frame>
const Frame& frame_at(std::span<const std::byte> bytes) {
  return *reinterpret_cast<const Frame*>(bytes.data());
}

}  // namespace

Executor::Executor(const Options& options)
    : options_(options),
      host_(*options.application, options.genesis, options.index, options.executors),
      session_manager_(host_, options.genesis),
      synchronizes_rounds_(options.executors > 1 && options.application->has_sends()) {
  const std::size_t longest = effect_bytes(options.genesis.message_bytes);
  for (const ByteRing* ring : options_.replies) {
    LOCKSTEP_ASSERT(ring->max_frame_bytes() >= longest, "reply ring must fit the largest message");
  }
  if (!synchronizes_rounds_) return;
  LOCKSTEP_ASSERT(options_.message_rings != nullptr && options_.message_rings->executors() == options_.executors,
                  "executors that exchange messages require message rings");
  for (std::uint32_t index = 0; index < options_.executors; ++index) {
    if (index == options_.index) continue;
    peers_.push_back({.index = index,
                      .inbound = &options_.message_rings->ring(index, options_.index),
                      .outbound = &options_.message_rings->ring(options_.index, index)});
    LOCKSTEP_ASSERT(peers_.back().outbound->max_frame_bytes() >= longest, "message ring must fit the largest message");
  }
}

bool Executor::step(const BatchView& batch, bool take_snapshot) {
  if (phase_ == Phase::idle) {
    if (!flush()) return false;  // A query reply may still be pending.
    take_snapshot_ = take_snapshot;
    begin(batch);
  }
  while (flush() && advance()) {
    ++progress_;
    if (phase_ != Phase::idle) continue;
    publish();
    for (const ByteRing* ring : options_.replies) ring->prefetch_next();
    return true;
  }
  publish();
  take_inbound();
  return false;
}

void Executor::begin(const BatchView& batch) {
  batch_ = *batch.header;
  records_ = RecordCursor(batch.payload);
  batch_round_ = 0;
  pending_shards_.assign(deferred_.rbegin(), deferred_.rend());
  deferred_.clear();
  due_.clear();
  next_due_ = 0;
  while (host_.earliest_deadline_ns() <= batch_.first_time_ns) due_.push_back(host_.timers().pop());
  phase_ = Phase::deferred;
}

/// Runs one state machine step. Returns false if blocked.
bool Executor::advance() {
  switch (phase_) {
    case Phase::idle:
      return true;
    case Phase::deferred:
      run_deferred();
      return true;
    case Phase::timers:
      run_timers();
      return true;
    case Phase::records:
      return run_records();
    case Phase::messages:
      return run_messages();
    case Phase::close_round:
      return close_round();
    case Phase::await_peers:
      return await_peers();
    case Phase::defer:
      defer();
      return true;
    case Phase::settle:
      settle();
      return true;
    case Phase::checkpoint:
      return checkpoint();
  }
  return false;
}

void Executor::run_deferred() {
  if (!frames_.empty()) {
    const std::span<const std::byte> frame = frames_.first(effect_bytes(frame_at<EffectHeader>(frames_).length));
    frames_ = frames_.subspan(frame.size());
    deliver_frame(frame, batch_.first_time_ns);
    if (!frames_.empty()) return;
    host_.shard(pending_shards_.back()).drop_deferred();
    pending_shards_.pop_back();
    return;
  }
  if (pending_shards_.empty()) {
    phase_ = Phase::timers;
    return;
  }
  frames_ = host_.shard(pending_shards_.back()).deferred();
}

void Executor::run_timers() {
  if (next_due_ == due_.size()) {
    phase_ = Phase::records;
    return;
  }
  std::optional<Delivery> timer = host_.take_timer(due_[next_due_++]);
  if (!timer) return;
  timer->cause_seq = batch_.first_seq;
  timer->stamp_ns = batch_.first_time_ns;
  deliver(*timer, home_of(timer->target, options_.genesis.shards));
}

bool Executor::run_records() {
  while (const std::optional<RecordView> record = records_.next()) {
    switch (record->header->kind) {
      case RecordKind::message:
        run_request(*record->header, record->payload);
        break;
      case RecordKind::session_open:
      case RecordKind::session_close:
        outbox_ = session_manager_.apply_record(*record);
        break;
      case RecordKind::skip:
        LOCKSTEP_ASSERT(is_skipped(record->header->key),
                        "a skip record must be registered before execution reaches it");
        break;
      case RecordKind::genesis:
      case RecordKind::barrier:
      case RecordKind::membership:
        break;
    }
    if (!flush()) return false;
  }
  phase_ = Phase::close_round;
  return true;
}

void Executor::run_request(const RecordHeader& header, std::span<const std::byte> payload) {
  const Address target{header.actor_type, 0, header.key};
  const Home home = home_of(target, options_.genesis.shards);
  if (!host_.owns(home.shard)) return;
  const bool durable = is_durable(header.session);
  if (durable && !session_manager_.admit(header, home.shard)) {
    outbox_ = session_manager_.admission_reply();
    outbox_shard_ = home.shard;
    return;
  }
  const Delivery delivery{.target = target,
                          .message_type = header.message_type,
                          .payload = payload,
                          .cause_seq = header.seq,
                          .stamp_ns = header.timestamp_ns,
                          .session = header.session,
                          .request = header.request,
                          .origin = home.shard};
  deliver(delivery, home);
  if (durable) {
    outbox_ = session_manager_.settle(delivery, outbox_);
  } else if (outbox_.empty()) {
    send_empty_reply(header.session, header.request);
  }
}

bool Executor::run_messages() {
  Mailbox& messages = mailboxes_[(round_ - 1) % 2];
  while (next_message_ < messages.entries().size()) {
    const EffectHeader& effect = *messages.entries()[next_message_++].effect;
    deliver_frame({reinterpret_cast<const std::byte*>(&effect), effect_bytes(effect.length)}, effect.cause_time_ns);
    if (!flush()) return false;
  }
  messages.clear();
  phase_ = Phase::close_round;
  return true;
}

bool Executor::close_round() {
  for (; next_marker_ < peers_.size(); ++next_marker_) {
    const std::span<std::byte> buffer = peers_[next_marker_].outbound->claim(sizeof(RoundMarker));
    if (buffer.empty()) return false;
    const RoundMarker marker{round_, sent_ ? 1U : 0U};
    std::memcpy(buffer.data(), &marker, sizeof marker);
    ++progress_;
  }
  publish();
  next_marker_ = 0;
  phase_ = Phase::await_peers;
  return true;
}

bool Executor::await_peers() {
  take_inbound();
  bool any_sent = sent_;
  for (const Peer& peer : peers_) {
    if (peer.rounds_closed <= round_) return false;
    any_sent = any_sent || peer.sent[round_ % 2];
  }
  Mailbox& messages = mailboxes_[round_ % 2];
  ++round_;
  ++batch_round_;
  sent_ = false;
  next_message_ = 0;
  if (!any_sent) {
    phase_ = Phase::settle;
    return true;
  }
  messages.sort();
  phase_ = batch_round_ < options_.genesis.max_rounds ? Phase::messages : Phase::defer;
  return true;
}

/// Stores the messages left after the last round in shard state. Messages beyond shard_deferred_bytes become traps.
void Executor::defer() {
  Mailbox& messages = mailboxes_[(round_ - 1) % 2];
  const std::span<const Mailbox::Entry> entries = messages.entries();
  if (next_deferred_ == entries.size()) {
    messages.clear();
    next_deferred_ = 0;
    phase_ = Phase::checkpoint;
    return;
  }
  const std::uint32_t number = entries[next_deferred_].shard;
  if (deferred_.empty() || deferred_.back() != number) {
    std::uint64_t bytes = 0;
    std::size_t end = next_deferred_;
    while (end < entries.size() && entries[end].shard == number) {
      const std::size_t frame = effect_bytes(entries[end].effect->length);
      if (bytes + frame > options_.genesis.shard_deferred_bytes) break;
      bytes += frame;
      ++end;
    }
    host_.shard(number).defer(entries.subspan(next_deferred_, end - next_deferred_));
    deferred_.push_back(number);
    next_deferred_ = end;
    return;
  }
  outbox_ = host_.drop(*entries[next_deferred_++].effect, number, TrapKind::shard_budget);
  outbox_shard_ = number;
}

/// Completes outstanding requests with an empty reply. No actor messages remain, so no other reply can arrive.
void Executor::settle() {
  outbox_ = session_manager_.next_outstanding();
  if (outbox_.empty()) {
    phase_ = Phase::checkpoint;
  } else {
    outbox_shard_ = frame_at<EffectHeader>(outbox_).origin;
  }
}

bool Executor::checkpoint() {
  if (options_.collector != nullptr &&
      is_checkpoint(batch_.first_seq, batch_.record_count, options_.genesis.checkpoint_interval)) {
    const std::optional<CheckpointCollector::Slot> slot = options_.collector->open(options_.index);
    if (!slot) return false;
    if (options_.index == 0) *slot->batch = batch_;
    digest_shards(slot->shards);
    options_.collector->publish(options_.index);
    if (take_snapshot_ && options_.capture != nullptr) options_.capture->begin(batch_.index, host_);
  }
  finish();
  return true;
}

void Executor::finish() {
  phase_ = Phase::idle;
  executed_ns_ = batch_.last_time_ns;
  executed_seq_ = batch_.first_seq - 1 + batch_.record_count;
  publish_due();
}

void Executor::resume(const JournalPosition& position) {
  executed_ns_ = position.time_ns;
  executed_seq_ = position.seq;
  for (const std::uint32_t number : host_.owned())
    if (!host_.shard(number).deferred().empty()) deferred_.push_back(number);
  session_manager_.resume();
  publish_due();
}

void Executor::publish_due() {
  if (options_.due == nullptr) return;
  // Outstanding requests need another batch, because they are completed only by a batch that defers no messages.
  const bool due_now = !deferred_.empty() || session_manager_.has_waiting();
  const std::int64_t due_ns = due_now ? NextDue::messages_deferred : host_.earliest_deadline_ns();
  // Pairs with the sequencer's acquire load, once it has seen this executor's cursor.
  options_.due->time_ns.store(due_ns, std::memory_order_release);
}

int Executor::serve_queries() {
  if (phase_ != Phase::idle) return 0;
  int replied = 0;
  for (ByteRing* ring : options_.queries) {
    while (flush()) {
      const std::span<const std::byte> frame = ring->peek();
      if (frame.empty()) break;
      const auto& query = frame_at<QueryFrame>(frame);
      const Address target{query.actor_type, 0, query.key};
      outbox_ = host_.reply({.target = target,
                             .message_type = query.message_type,
                             .payload = frame.subspan(sizeof(QueryFrame), query.length),
                             .cause_seq = executed_seq_,
                             .stamp_ns = executed_ns_,
                             .session = query.route,
                             .request = query.request},
                            home_of(target, options_.genesis.shards));
      if (outbox_.empty()) {
        send_empty_reply(query.route, query.request);
      } else {  // Only the first reply to a query is sent.
        outbox_ = outbox_.first(effect_bytes(frame_at<EffectHeader>(outbox_).length));
      }
      ring->release();
      ++replied;
    }
    ring->flush();
  }
  publish();
  return replied;
}

void Executor::digest_shards(std::span<ShardDigests> shards) {
  for (const std::uint32_t number : host_.owned()) {
    Shard& shard = host_.shard(number);
    shards[number] = {shard.state_digest(), shard.effects};
  }
}

void Executor::deliver_frame(std::span<const std::byte> frame, std::int64_t stamp_ns) {
  const auto& effect = frame_at<EffectHeader>(frame);
  if (effect.kind != EffectKind::send) {
    outbox_ = session_manager_.accept_forwarded_reply(effect);
    outbox_shard_ = effect.origin;
    ++progress_;
    return;
  }
  deliver({.target = effect.target(),
           .message_type = effect.message_type,
           .payload = effect_payload(effect),
           .cause_seq = effect.cause_seq,
           .stamp_ns = stamp_ns,
           .sender = effect.sender(),
           .session = effect.session,
           .request = effect.request,
           .origin = effect.origin},
          home_of(effect.target(), options_.genesis.shards));
}

void Executor::deliver(const Delivery& delivery, const Home& home) {
  outbox_shard_ = home.shard;
  if (is_skipped(delivery.cause_seq)) {
    outbox_ = host_.reject(delivery, home, TrapKind::skipped);
    ++progress_;
    return;
  }
  if (options_.crash_marker != nullptr) options_.crash_marker->enter(delivery.cause_seq);
  outbox_ = host_.deliver(delivery, home, batch_.index);
  if (options_.crash_marker != nullptr) options_.crash_marker->leave();
  ++handlers_run_;
  ++progress_;
}

bool Executor::is_skipped(std::uint64_t seq) const {
  return !options_.skips.empty() && std::ranges::binary_search(options_.skips, seq);
}

/// Sends an empty reply, because the client expects a reply to every request.
void Executor::send_empty_reply(std::uint64_t route, std::uint64_t request) {
  empty_reply_ = {.kind = EffectKind::nothing, .session = route, .request = request};
  outbox_ = object_bytes(empty_reply_);
}

}  // namespace lockstep
