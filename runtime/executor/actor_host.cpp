// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/actor_host.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <new>

#include "journal/format/snapshot_format.hpp"
#include "lockstep/context.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/timers.hpp"
#include "lockstep/query.hpp"
#include "runtime/executor/evidence_recorder.hpp"

namespace lockstep {
namespace {

ActorCalls calls_of(const Actor& actor) {
  return {*actor.arena, actor.header()};
}

[[gnu::noinline]] void require_stoppable(const Actor& actor) {
  CallManager::require_none_open(calls_of(actor));
  for (const StreamType& stream : actor.type->streams)
    if (stream.is_held && stream.log_in(actor.root()).size() != 0)
      detail::trap(TrapKind::held_events, "stop() requires that each HeldStream is empty");
}

}  // namespace

ActorHost::ActorHost(const Application& application, const Genesis& genesis, std::uint32_t index,
                     std::uint32_t executors, InvocationMonitor& monitor)
    : application_(application),
      monitor_(monitor),
      genesis_(genesis),
      log_(std::make_unique_for_overwrite<std::byte[]>(genesis.handler_write_bytes)),
      barrier_({log_.get(), genesis.handler_write_bytes}),
      stage_(genesis),
      shards_(genesis.shards) {
  for (std::uint32_t number = 0; number < genesis.shards; ++number) {
    if (executor_of(number, executors) != index) continue;
    shards_[number] = std::make_unique<Shard>(number, genesis, barrier_);
    owned_.push_back(number);
  }
}

std::span<const std::byte> ActorHost::deliver(const Delivery& delivery, const Home& home, std::uint64_t batch) {
  Shard& shard = *shards_[home.shard];
  batch_ = batch;
  stage_.begin();
  const Handler* const handler = delivery.is_outcome() ? &calls_.handler_of(delivery)
                                                       : application_.find(delivery.target.type, delivery.message_type);
  const bool handled = handler != nullptr && !handler->is_query();
  const TrapKind trap = handled ? run(shard, delivery, home.hash, *handler) : TrapKind::no_handler;
  if (trap != TrapKind::none) {
    stage_failure(delivery, home, trap);
  }
  hash_effects(shard, stage_.staged());
  return stage_.staged();
}

TrapKind ActorHost::run(Shard& shard, const Delivery& delivery, std::uint64_t hash, const Handler& handler) {
  Actor* actor = shard.find(delivery.target, hash);
  const bool fresh = actor == nullptr;
  if (fresh) {
    if (!handler.keys.contains(delivery.target.key)) return TrapKind::invalid_key;
    if (!handler.creates) return TrapKind::no_actor;
    if (shard.contains(delivery.target, hash)) return TrapKind::no_actor;  // The actor stopped in this batch.
    actor = shard.create(delivery.target, hash, *application_.actor(delivery.target.type));
    if (actor == nullptr) {
      detail::note_trap(TrapKind::shard_full, "shard_memory_bytes", genesis_.shard_memory_bytes);
      return TrapKind::shard_full;
    }
    metrics_.add(*actor);
  }
  const ArenaUse use_before(*actor);
  InvocationObserver* const observer = observer_;
  if (observer != nullptr) [[unlikely]]
    observer->before(*actor, handler, delivery);
  const TrapKind trap = call(*actor, fresh, handler, delivery);
  if (observer != nullptr) [[unlikely]]
    observer->after(trap, stage_.staged());
  if (recorder_ != nullptr) recorder_->record(monitor_.current(), *actor, barrier_, trap, stage_.staged());
  trap == TrapKind::none ? barrier_.commit() : barrier_.undo();
  if (observer != nullptr) [[unlikely]]
    observer->settled();
  if (trap != TrapKind::none) {
    if (fresh) {
      metrics_.remove(*actor);
      shard.remove(delivery.target, hash);
    }
    return trap;
  }
  metrics_.of(*actor->type).messages_total.add();
  metrics_.update(*actor, use_before);
  if (delivery.role == MessageRole::retry) calls_.retry_committed();
  if (stage_.has_events()) publishers_.note_change(hash);
  if (actor->header().stopped != 0) {
    publishers_.note_change(hash);
    metrics_.remove(*actor);
    stopped_.push_back(delivery.target);
    shard.deselect();
    return TrapKind::none;
  }
  // Hash the shard's changed pages now, while they are in the CPU cache, except in two cases:
  // * The actor struct is large. Every handler marks the whole struct dirty, so it would be hashed repeatedly.
  // * A stopped actor awaits removal. It would be hashed too, and its hash would appear in divergence diagnostics.
  if (actor->type->root_bytes <= page_bytes && stopped_.empty()) shard.memory().hash_while_cached(*actor->arena);
  if (!stage_.timers().empty()) index_timers(*actor);
  return TrapKind::none;
}

void ActorHost::remove_stopped() {
  for (const Address& address : stopped_) {
    const Home home = home_of(address, genesis_.shards);
    shards_[home.shard]->remove(address, home.hash);
  }
  stopped_.clear();
}

/// Discards a failed handler's replies and messages, and queues a failure report instead. The report goes to the actor
/// that made the call, or to the client if the message was not a call.
void ActorHost::stage_failure(const Delivery& delivery, const Home& home, TrapKind trap) {
  const std::uint64_t request = delivery.session != 0 ? delivery.request : 0;
  TrapReporter::Source source{delivery.target, delivery.message_type, delivery.cause_seq, request};
  if (delivery.is_outcome()) source.outcome_handler = delivery.failure == TrapKind::none ? "answered" : "failed";
  traps_.report(source, trap, log_sink_);
  if (const ActorType* const type = application_.actor(delivery.target.type)) {
    metrics_.of(*type).messages_total.add();
    metrics_.of(*type).traps_total.add();
  }
  EffectHeader header = header_of(delivery);
  if (delivery.role == MessageRole::call) {
    header.send_to(delivery.sender, MessageRole::outcome);
    header.message_type = delivery.message_type;
    header.call = delivery.call;
  } else if (delivery.sender.type != 0) {
    header.kind = EffectKind::incomplete;
  }
  stage_.replace_by_trap(header, trap);
  if (delivery.is_outcome()) postpone(delivery, home, trap);
}

/// Called when an actor's answered() or failed() handler has failed. Saves the result of the call, and schedules a
/// retry of that handler.
void ActorHost::postpone(const Delivery& outcome, const Home& home, TrapKind trap) {
  const Actor* const caller = shards_[home.shard]->find(outcome.target, home.hash);
  LOCKSTEP_ASSERT(caller != nullptr, "an actor must exist until it has handled the results of all its calls");
  const ArenaUse use_before(*caller);
  const FinalStep step(*caller->arena);
  if (const auto deadline_ns = calls_.postpone(calls_of(*caller), outcome, trap))
    timers_.add({*deadline_ns, outcome.target, TimerId{outcome.call}, caller->header().born});
  metrics_.update(*caller, use_before);
}

[[gnu::flatten]] TrapKind ActorHost::call(Actor& actor, bool fresh, const Handler& handler, const Delivery& delivery) {
  const CurrentArena current(*actor.arena);
  return traps_.guard([&] {
    if (!fresh) {
      if (!actor.arena->begin_step(&actor.header(), first_block_bytes(*actor.type)))
        detail::trap(TrapKind::write_budget, "handler_write_bytes", genesis_.handler_write_bytes);
    } else {
      std::byte* const block = actor.arena->at(actor.arena->allocate(first_block_bytes(*actor.type)));
      actor.arena->before_write(block, first_block_bytes(*actor.type));
      ::new (static_cast<void*>(block)) ActorHeader{.self = actor.address, .born = batch_};
      monitor_.set_starting(true);
      environment_.reset();
      actor.type->construct(actor.root());
    }
    ActorHeader& header = actor.header();
    header.last_now_ns = std::max(header.last_now_ns, delivery.stamp_ns);
    header.invocations += 1;
    const Invocation invocation{.effect = header_of(delivery),
                                .sender = delivery.sender,
                                .cluster_seed = genesis_.cluster_seed,
                                .may_send = actor.type->sends,
                                .type = actor.type,
                                .actor_name = actor.type->name,
                                .log = log_sink_,
                                .call = delivery.role == MessageRole::call ? calls_.expect_answer(delivery) : nullptr};
    Context cx(invocation, *actor.arena, header, stage_);
    if (fresh) {
      if (observer_ != nullptr) observer_->prepare_stack();
      environment_.reset();
      if (actor.type->start != nullptr) actor.type->start(actor.root(), cx);
      monitor_.set_starting(false);
      if (observer_ != nullptr) observer_->started();
    }
    if (observer_ != nullptr) [[unlikely]]
      observer_->prepare_stack();
    environment_.reset();
    if (delivery.role == MessageRole::plain) {
      handler.handle(actor.root(), delivery.payload.data(), cx);
    } else {
      calls_.run(handler, delivery, calls_of(actor), actor.root(), cx);
    }
    actor.arena->check_outgrown();
    if (header.stopped != 0) require_stoppable(actor);
    // Once the messages caused by one request exceed cascade_bytes, stop them from multiplying: a handler may send at
    // most one message, plus its answer if it is handling a call.
    if (delivery.is_runaway && stage_.count_sends() > (delivery.role == MessageRole::call ? 2U : 1U))
      detail::trap(TrapKind::message_flood, "cascade_bytes", genesis_.cascade_bytes);
  });
}

std::span<const std::byte> ActorHost::reply(const Delivery& query, const Home& home, IfMissing if_missing) {
  stage_.begin();
  const Handler* const handler = application_.find(query.target.type, query.message_type);
  const Actor* const actor = shards_[home.shard]->find(query.target, home.hash);
  TrapKind trap = TrapKind::none;
  if (handler == nullptr || !handler->is_query()) {
    trap = TrapKind::no_handler;
  } else if (actor == nullptr && if_missing == IfMissing::use_initial_state) {
    trap = query_initial_state(*shards_[home.shard], *handler, query);
  } else if (actor == nullptr) {
    trap = handler->keys.contains(query.target.key) ? TrapKind::no_actor : TrapKind::invalid_key;
  } else {
    trap = run_query(*actor, *handler, query);
    metrics_.of(*actor->type).queries_total.add();
  }
  if (trap != TrapKind::none) {
    // Pass no log sink: a replay does not run queries, and must produce the same actor log as the live node.
    traps_.report({query.target, query.message_type, query.cause_seq, query.request}, trap, nullptr);
    if (const ActorType* const type = application_.actor(query.target.type)) metrics_.of(*type).traps_total.add();
    stage_.replace_by_trap(header_of(query), trap);
  }
  return stage_.staged();
}

TrapKind ActorHost::inspect(const Actor& actor, const Handler& handler, const Delivery& query) {
  stage_.begin();
  const TrapKind trap = run_query(actor, handler, query);
  if (trap != TrapKind::none) traps_.report({query.target, query.message_type, query.cause_seq}, trap, nullptr);
  return trap;
}

TrapKind ActorHost::run_query(const Actor& actor, const Handler& handler, const Delivery& query) {
  if (observer_ != nullptr) [[unlikely]]
    observer_->before(actor, handler, query);
  const auto user_code = [&] {
    const QueryStep step(*actor.arena);
    actor.arena->preserve(actor.root(), actor.type->root_bytes);
    Query context(query.target, Time(Duration(query.stamp_ns)), header_of(query), stage_);
    environment_.enter_thread();
    monitor_.run_query({handler, actor.root(), query.payload.data(), context}, query.session);
  };
  const TrapKind trap = traps_.guard(user_code, TrapReporter::Code::query);
  if (observer_ != nullptr) [[unlikely]]
    observer_->after(trap, stage_.staged());
  // Undo writes to `mutable` members. Queries are not replicated, so such a write would make this replica diverge.
  barrier_.undo_query(*actor.arena);
  if (observer_ != nullptr) [[unlikely]]
    observer_->settled();
  return trap;
}

/// Answers a query for an actor that does not exist yet, by running it on a temporary actor in its initial state. That
/// actor has no arena of its own, so it is allocated in one of the shard's internal arenas.
TrapKind ActorHost::query_initial_state(Shard& shard, const Handler& handler, const Delivery& query) {
  const ActorType& type = *application_.actor(query.target.type);
  const auto needs_actor = [](const Handler& each) { return !each.is_query() && !each.creates; };
  if (type.start != nullptr || std::ranges::any_of(type.handlers, needs_actor)) return TrapKind::no_actor;
  Arena& arena = shard.memory().arena(Shard::deferred_arena);
  const auto user_code = [&] {
    const QueryStep step(arena);
    std::byte* const root = arena.at(arena.allocate(type.root_bytes));
    environment_.enter_thread();
    type.construct(root);
    Query context(query.target, Time(Duration(query.stamp_ns)), header_of(query), stage_);
    monitor_.run_query({handler, root, query.payload.data(), context}, query.session);
  };
  const TrapKind trap = traps_.guard(user_code, TrapReporter::Code::query);
  barrier_.undo_query(arena);
  metrics_.of(type).queries_total.add();
  return trap;
}

std::span<const std::byte> ActorHost::reject(const Delivery& delivery, const Home& home, TrapKind kind) {
  stage_.begin();
  stage_failure(delivery, home, kind);
  if (delivery.is_timer && !delivery.is_outcome()) {
    const Actor& actor = *find(delivery.target);
    const ArenaUse use_before(actor);
    const FinalStep step(*actor.arena);
    ActorTimers(*actor.arena, actor.header()).note_skip(TimerId{delivery.call});
    metrics_.update(actor, use_before);
  }
  hash_effects(*shards_[home.shard], stage_.staged());
  return stage_.staged();
}

EffectStage& ActorHost::begin_own_effects() {
  stage_.begin();
  return stage_;
}

std::span<const std::byte> ActorHost::end_own_effects(std::uint32_t shard) {
  hash_effects(*shards_[shard], stage_.staged());
  return stage_.staged();
}

std::optional<Delivery> ActorHost::take_timer(const TimerIndex::Entry& entry, std::int64_t now_ns) {
  const Actor* const actor = owner_of(entry);
  if (actor == nullptr) return std::nullopt;
  ActorTimers timers(*actor->arena, actor->header());
  const std::optional<DueTimer> due = timers.find(entry.id);
  if (!due) return std::nullopt;
  if (const CallRecord* stuck = calls_of(*actor).find(entry.id)) return calls_.retry_of(entry.actor, entry.id, *stuck);
  // Remove or reschedule the timer, and commit that change before the handler runs. Otherwise the rollback of a failed
  // handler would make the timer due again, forever.
  timer_payload_.assign(due->payload.begin(), due->payload.end());
  const std::uint32_t message_type = due->message_type;
  const ArenaUse use_before(*actor);
  if (const auto next_ns = timers.fire(entry.id, now_ns)) timers_.add({*next_ns, entry.actor, entry.id, entry.born});
  barrier_.commit();
  metrics_.update(*actor, use_before);
  return Delivery{
      .target = entry.actor, .message_type = message_type, .payload = timer_payload_, .sender = entry.actor};
}

std::int64_t ActorHost::earliest_deadline_ns() {
  while (!timers_.empty() && !has_timer(timers_.earliest())) timers_.pop();
  return timers_.empty() ? INT64_MAX : timers_.earliest().deadline_ns;
}

Result<void> ActorHost::restore_arena(std::uint32_t number, std::uint32_t actor_type, std::uint64_t key,
                                      std::uint64_t image_bytes, GrowingBuffer buffer) {
  Shard& shard = *shards_[number];
  const std::uint32_t index = shard.memory().arena_count();
  if (actor_type == 0) {
    if (key >= Shard::own_arenas) return fail(ErrorCode::corrupt, "snapshot contains an unknown internal shard arena");
    return shard.restore_own(static_cast<std::uint32_t>(key), image_bytes, std::move(buffer));
  }
  const ActorType* const type = application_.actor(actor_type);
  const Address address{actor_type, 0, key};
  if (type == nullptr || home_of(address, genesis_.shards).shard != number)
    return fail(ErrorCode::incompatible,
                fmt::format("snapshot arena {} of shard {} belongs to an actor of an unknown type or of another shard",
                            index, number));
  const auto actor = LOCKSTEP_TRY(shard.restore_actor(address, *type, image_bytes, std::move(buffer)));
  ActorTimers(*actor->arena, actor->header()).for_each([&](std::int64_t deadline_ns, TimerId id) {
    timers_.add({deadline_ns, address, id, actor->header().born});
  });
  calls_.restore(calls_of(*actor));
  metrics_.add(*actor);
  return {};
}

void ActorHost::measure_shards() {
  std::uint64_t state_bytes = 0;
  std::uint64_t fullest_bytes = 0;
  for (const std::uint32_t number : owned_) {
    const ShardMemory& memory = shards_[number]->memory();
    state_bytes += memory.total_bytes() + memory.arena_count() * sizeof(SnapshotArena);
    fullest_bytes = std::max(fullest_bytes, memory.used_bytes());
  }
  metrics_.state_bytes.set(state_bytes);
  metrics_.fullest_shard_bytes.set(fullest_bytes);
}

EffectHeader ActorHost::header_of(const Delivery& delivery) const {
  EffectHeader header;
  header.origin = delivery.origin;
  header.cause_seq = delivery.cause_seq;
  header.cause_time_ns = delivery.stamp_ns;
  header.session = delivery.session;
  header.request = delivery.request;
  header.principal = delivery.principal;
  header.set_sender(delivery.target);
  return header;
}

void ActorHost::index_timers(const Actor& actor) {
  for (const StagedTimer& timer : stage_.timers())
    timers_.add({timer.deadline_ns, actor.address, TimerId{timer.id}, actor.header().born});
  timers_.remove_dead([this](const TimerIndex::Entry& entry) { return has_timer(entry); });  // Invalidates `actor`.
}

/// Returns the actor that set a timer, or null if that actor has stopped.
Actor* ActorHost::owner_of(const TimerIndex::Entry& entry) {
  const Home home = home_of(entry.actor, genesis_.shards);
  Actor* const actor = shards_[home.shard]->find(entry.actor, home.hash);
  return actor != nullptr && actor->header().born == entry.born ? actor : nullptr;
}

bool ActorHost::has_timer(const TimerIndex::Entry& entry) {
  const Actor* const actor = owner_of(entry);
  return actor != nullptr && ActorTimers(*actor->arena, actor->header()).find(entry.id).has_value();
}

void ActorHost::hash_effects(Shard& shard, std::span<const std::byte> effects) {
  while (!effects.empty()) {
    const std::size_t bytes = effect_bytes(reinterpret_cast<const EffectHeader*>(effects.data())->length);
    shard.effects = chain_effect(shard.effects, effects.first(bytes));
    effects = effects.subspan(bytes);
  }
}

}  // namespace lockstep
