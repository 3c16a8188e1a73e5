// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/executor.hpp"

#include <algorithm>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/evidence_recorder.hpp"

namespace lockstep {
namespace {

InvocationKind invocation_kind(const Delivery& delivery) {
  if (delivery.sender.type == 0) return InvocationKind::request;
  if (delivery.is_outcome())
    return delivery.failure == TrapKind::none ? InvocationKind::answered : InvocationKind::failed;
  return delivery.is_timer ? InvocationKind::timer : InvocationKind::message;
}

}  // namespace

Executor::Executor(const Options& options)
    : options_(options),
      monitor_(*options.application, options.genesis.shards, options.monitor),
      host_(*options.application, options.genesis, options.index, options.executors, monitor_),
      session_manager_(host_, options.genesis),
      backlog_(options.genesis),
      router_({.index = options.index,
               .executors = options.executors,
               .has_sends = options.application->has_sends(),
               .message_rings = options.message_rings,
               .replies = options.replies},
              options.genesis, session_manager_, backlog_),
      reads_(options.reads, options.index, options.genesis.shards, host_, router_) {}

bool Executor::step(const BatchView& batch, bool take_snapshot) {
  if (phase_ == Phase::idle) {
    if (!router_.flush()) return false;  // Wait until the reply to the last query has been delivered.
    if (is_quiet(batch) && is_only(batch, RecordKind::activate)) [[unlikely]]
      return false;
    take_snapshot_ = take_snapshot;
    begin(batch);
  }
  // Call begin_batch() on every step, not once per batch. It records the current thread, and the executor can move to
  // another thread between steps.
  monitor_.begin_batch(batch_.index);
  host_.environment().enter_thread();
  while (!is_paused_ && router_.flush() && advance()) {
    ++progress_;
    if (phase_ != Phase::idle) continue;
    router_.publish();
    for (const ByteRing* ring : options_.replies) ring->prefetch_next();
    return true;
  }
  router_.publish();
  router_.take_inbound();
  return false;
}

void Executor::begin(const BatchView& batch) {
  batch_ = *batch.header;
  reads_.begin_batch();
  if (host_.recorder() != nullptr) host_.recorder()->begin_batch(batch_.index);
  is_checkpoint_ = is_checkpoint(batch, options_.genesis.checkpoint_interval);
  if (is_quiet(batch)) [[unlikely]] {
    phase_ = Phase::checkpoint;
    return;
  }
  // An executor normally reads only its own records. If a replay must pause at a given record (pause_seq_), read all
  // records, because that one may belong to another executor.
  const bool reads_all = options_.pool == nullptr || pause_seq_ != 0;
  records_ = {batch.payload, reads_all ? std::nullopt : options_.pool->records_for(batch_.index, options_.index)};
  batch_round_ = 0;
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
    case Phase::backlog:
      return run_backlog();
    case Phase::close_pass:
      return close_pass();
    case Phase::await_peers:
      return await_peers();
    case Phase::settle:
      settle();
      return true;
    case Phase::checkpoint:
      return checkpoint();
  }
  return false;
}

void Executor::run_deferred() {
  if (deferred_.empty()) {
    phase_ = Phase::timers;
    return;
  }
  Shard& shard = host_.shard(deferred_.back());
  accept_frame(shard.number(), shard.deferred(), batch_.first_time_ns);
  shard.drop_deferred();
  if (shard.deferred().empty()) deferred_.pop_back();
}

void Executor::run_timers() {
  if (next_due_ == due_.size()) {
    phase_ = Phase::records;
    return;
  }
  const TimerIndex::Entry& entry = due_[next_due_++];
  const std::uint32_t shard = home_of(entry.actor, options_.genesis.shards).shard;
  if (backlog_.must_wait(shard)) return backlog_.add(shard, batch_.first_seq, entry);
  run_timer(entry);
}

void Executor::run_timer(const TimerIndex::Entry& entry) {
  std::optional<Delivery> timer = host_.take_timer(entry, batch_.first_time_ns);
  if (!timer) return;
  timer->is_timer = true;
  timer->call = static_cast<std::uint64_t>(entry.id);
  timer->cause_seq = batch_.first_seq;
  timer->stamp_ns = batch_.first_time_ns;
  const Home home = home_of(timer->target, options_.genesis.shards);
  // The cascade_bytes limit applies to all the messages that one request or timer causes, identified by (cause_seq,
  // request). All timers of a batch share a cause_seq, so give each timer a distinct `request`.
  if (timer->session == 0) timer->request = home.hash + static_cast<std::uint64_t>(entry.id);
  router_.post({deliver(*timer, home), home.shard});
}

bool Executor::run_records() {
  for (auto rest = records_; const std::optional<RecordView> record = rest.next();) {
    if (!reads_.run_before(record->header->seq, record->header->timestamp_ns)) return false;
    records_ = rest;
    switch (record->header->kind) {
      case RecordKind::message:
        accept_request(*record);
        break;
      case RecordKind::session_open:
      case RecordKind::session_close:
        router_.post({session_manager_.apply_record(*record)});
        break;
      case RecordKind::skip:
      case RecordKind::genesis:
      case RecordKind::barrier:
      case RecordKind::membership:
      case RecordKind::freeze:
      case RecordKind::activate:
      case RecordKind::abandon:
        break;
    }
    if (record->header->seq == pause_seq_) [[unlikely]]
      is_paused_ = true;
    if (is_paused_ || !router_.flush()) return false;
  }
  if (!run_overtaken_reads()) return false;
  phase_ = backlog_.empty() ? Phase::close_pass : Phase::backlog;
  return true;
}

/// Runs the queued queries that are ordered before the batch's last record. Queries normally run just before the record
/// that follows them, but this executor skips records that belong to other executors, so some may be left.
bool Executor::run_overtaken_reads() {
  return reads_.run_before(batch_.first_seq - 1 + batch_.record_count, batch_.last_time_ns);
}

/// Runs a client request unless it is a duplicate. If the target shard is paused by backpressure, queues the request
/// instead. The duplicate check comes first, so that it always happens in journal order.
void Executor::accept_request(const RecordView& record) {
  const RecordHeader& header = *record.header;
  const Home home = home_of({header.actor_type, 0, header.key}, options_.genesis.shards);
  if (!host_.owns(home.shard)) return;
  if (is_durable(header.session) && !session_manager_.admit(header, home.shard))
    return router_.post({session_manager_.admission_reply(), home.shard});
  if (backlog_.must_wait(home.shard)) [[unlikely]] {
    reads_.note_delayed(home.shard, header.seq);
    return backlog_.add(home.shard, header.seq, record);
  }
  run_request(header, record.payload, home);
}

void Executor::run_request(const RecordHeader& header, std::span<const std::byte> payload, const Home& home) {
  const Delivery delivery{.target = {header.actor_type, 0, header.key},
                          .message_type = header.message_type,
                          .payload = payload,
                          .cause_seq = header.seq,
                          .stamp_ns = header.timestamp_ns,
                          .session = header.session,
                          .request = header.request,
                          .origin = home.shard,
                          .principal = record_prefix(header).principal};
  router_.post({session_manager_.settle(delivery, deliver(delivery, home)), home.shard});
}

bool Executor::run_messages() {
  const std::span<const Mailbox::Entry> entries = router_.received();
  while (next_message_ < entries.size()) {
    const Mailbox::Entry& entry = entries[next_message_++];
    accept_frame(entry.shard, entry.frame(), entry.effect->cause_time_ns);
    if (is_paused_ || !router_.flush()) return false;
  }
  router_.clear_received();
  phase_ = backlog_.empty() ? Phase::close_pass : Phase::backlog;
  return true;
}

void Executor::accept_frame(std::uint32_t shard, std::span<const std::byte> frame, std::int64_t stamp_ns) {
  // Backpressure delays only messages to actors. A client reply that another shard forwarded is never delayed.
  if (backlog_.must_wait(shard) && frame_at<EffectHeader>(frame).kind == EffectKind::send) [[unlikely]]
    return backlog_.add_message(shard, frame, stamp_ns);
  deliver_frame(frame, stamp_ns);
}

bool Executor::run_backlog() {
  if (!reads_.run_resumed()) return false;
  const std::optional<Backlog::Work> work = backlog_.take();
  if (!work) {
    phase_ = Phase::close_pass;
  } else if (const auto* const message = std::get_if<Backlog::Message>(&*work)) {
    deliver_frame(message->frame, message->stamp_ns);
  } else if (const auto* const record = std::get_if<RecordView>(&*work)) {
    const RecordHeader& header = *record->header;
    const Home home = home_of({header.actor_type, 0, header.key}, options_.genesis.shards);
    run_request(header, record->payload, home);
    reads_.note_resumed(home.shard, header);
  } else {
    run_timer(std::get<TimerIndex::Entry>(*work));
  }
  return true;
}

bool Executor::close_pass() {
  if (!router_.close_pass()) return false;
  phase_ = Phase::await_peers;
  return true;
}

bool Executor::await_peers() {
  const std::optional<PassReport> all = router_.finish_pass();
  if (!all) return false;
  backlog_.next_pass(*all);
  if (!all->round_unfinished) ++batch_round_;
  next_message_ = 0;
  if (all->sent && batch_round_ < options_.genesis.max_rounds) {
    phase_ = Phase::messages;
  } else {
    defer();
    phase_ = all->sent ? Phase::checkpoint : Phase::settle;
  }
  return true;
}

/// Saves the batch's undelivered actor messages, if any, for the next batch.
void Executor::defer() {
  const auto keep = [this](std::uint32_t number, std::span<const std::byte> frame) {
    Shard& shard = host_.shard(number);
    if (shard.deferred().empty()) deferred_.push_back(number);
    shard.defer(frame);
  };
  backlog_.end_batch(keep);
  session_manager_.forget_answered();
  for (const Mailbox::Entry& entry : router_.received()) keep(entry.shard, entry.frame());
  router_.clear_received();
}

/// Sends an empty reply to the next client request that is still unanswered. All actor messages have been delivered by
/// now, so no actor can reply to it any more.
void Executor::settle() {
  const std::span<const std::byte> reply = session_manager_.next_outstanding();
  if (reply.empty()) {
    phase_ = Phase::checkpoint;
  } else {
    router_.post({reply, frame_at<EffectHeader>(reply).origin});
  }
}

bool Executor::checkpoint() {
  // Queries that arrived before the batch's last record must not see later batches, so run them now. Usually they have
  // already run after run_records(), but a batch that runs no handlers skips that step.
  if (!run_overtaken_reads()) return false;
  host_.remove_stopped();
  if (options_.collector != nullptr && is_checkpoint_) {
    const std::optional<CheckpointCollector::Slot> slot = options_.collector->open(options_.index);
    if (!slot) return false;
    if (options_.index == 0) *slot->batch = batch_;
    scrubber_.before_checkpoint();
    digest_shards(slot->shards);
    options_.collector->publish(options_.index);
    if (take_snapshot_ && options_.capture != nullptr) options_.capture->begin(batch_, host_);
  }
  finish();
  return true;
}

void Executor::finish() {
  monitor_.end_batch();
  if (host_.recorder() != nullptr) host_.recorder()->end_batch();
  phase_ = Phase::idle;
  executed_ns_ = batch_.last_time_ns;
  executed_seq_ = batch_.first_seq - 1 + batch_.record_count;
  publish_due();
}

void Executor::resume(const JournalPosition& position) {
  batch_ = batch_at(position);
  executed_ns_ = position.time_ns;
  executed_seq_ = position.seq;
  for (const std::uint32_t number : host_.owned())
    if (!host_.shard(number).deferred().empty()) deferred_.push_back(number);
  session_manager_.resume();
  publish_due();
}

void Executor::publish_due() {
  if (options_.due == nullptr) return;
  // Ask for another batch at once if there is unfinished work: actor messages to deliver, or a request without a reply.
  // Such a request gets an empty reply at the end of the first batch that leaves no actor message undelivered.
  const bool due_now = !deferred_.empty() || session_manager_.has_waiting();
  const std::int64_t due_ns = due_now ? NextDue::messages_deferred : host_.earliest_deadline_ns();
  // Pairs with the acquire load in Sequencer::earliest_due_ns().
  options_.due->time_ns.store(due_ns, std::memory_order_release);
}

int Executor::serve_queries() {
  if (phase_ != Phase::idle) return 0;
  if (Queries seen = queries_.load(); seen != Queries::served)
    return seen == Queries::stopping && queries_.compare_exchange_strong(seen, Queries::stopped) ? 1 : 0;
  constexpr int queries_per_ring = 256;  // Limit per call, so that a flood of queries cannot starve batches.
  int replied = reads_.run_ready(batch_);
  for (ByteRing* ring : options_.queries) {
    for (int taken = 0; router_.flush() && taken != queries_per_ring; ++taken) {
      const std::span<const std::byte> frame = ring->peek();
      if (frame.empty()) break;
      const auto& query = frame_at<QueryFrame>(frame);
      if (query.message_type == stream_read_type) [[unlikely]] {
        streams_.add(frame);
        ring->release();
        ++replied;
        continue;
      }
      const Address target{query.actor_type, 0, query.key};
      const auto effects = host_.reply({.target = target,
                                        .message_type = query.message_type,
                                        .payload = frame.subspan(sizeof(QueryFrame), query.length),
                                        .cause_seq = executed_seq_,
                                        .stamp_ns = executed_ns_,
                                        .session = query.route,
                                        .request = query.request,
                                        .principal = query.principal},
                                       home_of(target, options_.genesis.shards));
      if (effects.empty()) {
        router_.post({empty_reply(query.route, query.request)});
      } else {  // Only the first reply to a query is sent.
        router_.post({effects.first(effect_bytes(frame_at<EffectHeader>(effects).length))});
      }
      ring->release();
      ++replied;
    }
    ring->flush();
  }
  router_.publish();
  return replied;
}

int Executor::serve_streams(std::int64_t now_ns) {
  if (!streams_.has_reads()) return 0;
  streams_.expire(now_ns);
  if (phase_ != Phase::idle || queries_.load() != Queries::served) return 0;
  return streams_.serve({batch_.index, executed_seq_, executed_ns_});
}

bool Executor::has_input() const {
  return reads_.has_reads() || std::ranges::any_of(options_.queries, &ByteRing::has_frames) ||
         queries_.load() == Queries::stopping || (options_.capture != nullptr && options_.capture->is_forced());
}

bool Executor::has_blocked_output() const {
  return !router_.is_flushed() || streams_.has_ready_reads() ||
         (options_.capture != nullptr && options_.capture->active());
}

int Executor::capture() {
  if (options_.capture == nullptr) return 0;
  if (options_.capture->take_forced()) options_.capture->begin(batch_, host_);
  return options_.capture->capture();
}

void Executor::digest_shards(std::span<ShardDigests> shards) {
  for_each_digest([&](std::uint32_t number, const ShardDigests& digests) { shards[number] = digests; });
}

void Executor::deliver_frame(std::span<const std::byte> frame, std::int64_t stamp_ns) {
  const auto& effect = frame_at<EffectHeader>(frame);
  if (effect.kind != EffectKind::send) {
    router_.post({session_manager_.accept_forwarded_reply(effect), effect.origin});
    ++progress_;
    return;
  }
  const Delivery delivery{.target = effect.target(),
                          .message_type = effect.message_type,
                          .payload = effect_payload(effect),
                          .cause_seq = effect.cause_seq,
                          .stamp_ns = stamp_ns,
                          .sender = effect.sender(),
                          .is_runaway = backlog_.is_runaway(effect),
                          .session = effect.session,
                          .request = effect.request,
                          .origin = effect.origin,
                          .role = static_cast<MessageRole>(effect.detail),
                          .failure = effect.trap,
                          .call = effect.call,
                          .principal = effect.principal};
  const Home home = home_of(effect.target(), options_.genesis.shards);
  router_.post({deliver(delivery, home), home.shard});
}

/// Runs the handler and returns its effects.
inline std::span<const std::byte> Executor::invoke(const InvocationId& id, const Delivery& delivery, const Home& home) {
  ++progress_;
  if (monitor_.is_skipped(id)) return host_.reject(delivery, home, TrapKind::skipped);
  monitor_.enter({id, delivery.target.key, delivery.cause_seq, delivery.target.type, delivery.message_type,
                  invocation_kind(delivery)});
  const std::span<const std::byte> effects = host_.deliver(delivery, home, batch_.index);
  monitor_.leave();
  ++handlers_run_;
  return effects;
}

std::span<const std::byte> Executor::deliver(const Delivery& delivery, const Home& home) {
  if (is_observed_) [[unlikely]]
    return deliver_observed(delivery, home);
  return invoke(monitor_.next_id(home.shard), delivery, home);
}

std::span<const std::byte> Executor::deliver_observed(const Delivery& delivery, const Home& home) {
  const ObservedDelivery observed{monitor_.next_id(home.shard), invocation_kind(delivery), batch_round_, delivery,
                                  host_};
  if (observer_ != nullptr) observer_->begin_delivery(observed);
  const std::span<const std::byte> effects = invoke(observed.id, delivery, home);
  if (observer_ != nullptr) observer_->end_delivery(observed, effects);
  is_paused_ = observed.id == pause_invocation_;
  return effects;
}

void Executor::observe_deliveries(DeliveryObserver* observer) {
  observer_ = observer;
  is_observed_ = observer_ != nullptr || pause_invocation_.is_valid();
}

void Executor::pause_after(std::uint64_t seq, const InvocationId& invocation) {
  pause_seq_ = seq;
  pause_invocation_ = invocation;
  is_paused_ = false;
  observe_deliveries(observer_);
}

/// Builds the empty reply that a client gets if its query handler did not reply.
std::span<const std::byte> Executor::empty_reply(std::uint64_t route, std::uint64_t request) {
  empty_reply_ = {.kind = EffectKind::nothing, .session = route, .request = request};
  return object_bytes(empty_reply_);
}

}  // namespace lockstep
