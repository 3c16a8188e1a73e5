// SPDX-License-Identifier: Apache-2.0
#include "runtime/queries/query_runner.hpp"

#include <memory>

#include "actors/src/trap_landing.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {

QueryRunner::QueryRunner(const Application& application, const HashSecret& hash_secret, ActorHost& host,
                         ActorDirectory* directory)
    : application_(application),
      host_(host),
      arena_(host.actors().arena()),
      environment_(host.environment()),
      directory_(directory),
      empty_actor_(UINT64_MAX, hash_secret) {
  static_cast<void>(empty_actor_.create({}, Arena::max_capacity_bytes, sizeof(ActorHeader)));
}

[[gnu::no_stack_protector]] const EffectHeader& QueryRunner::reply(const Delivery& query) {
  EffectStage& stage = host_.stage();
  stage.begin();
  const Application::Dispatch& dispatch = application_.dispatch(query.target.type, query.message_type);
  TrapKind trap = TrapKind::none;
  if (dispatch.handler == nullptr || !dispatch.handler->is_query()) {
    trap = TrapKind::no_handler;
  } else if (const Actor* const actor = host_.actors().find(query.target)) {
    trap = run(*actor, *dispatch.handler, query);
    host_.actors().metrics().count_invocation(dispatch);
  } else if (!dispatch.handler->keys.contains(query.target)) {
    trap = TrapKind::invalid_key;
  } else if (dispatch.type->queries_initial_state) {
    trap = run_on_initial_state(*dispatch.type, *dispatch.handler, query);
    host_.actors().metrics().count_invocation(dispatch);
  } else {
    trap = TrapKind::no_actor;
  }
  if (trap == TrapKind::refused) {
    host_.actors().metrics().of(dispatch).refusals_total.add();
    detail::clear_trap();
    stage.keep_only_refusal();
  } else if (trap != TrapKind::none) {
    // Pass no log sink: a replay does not run queries, and must produce the same actor log as the live node.
    host_.traps().report({query.target, query.message_type, query.cause_seq, query.request, {}, query.payload}, trap,
                         nullptr);
    if (const ActorType* const type = application_.actor(query.target.type))
      host_.actors().metrics().of(*type).traps_total.add();
    stage.replace_by({.kind = EffectKind::trap, .trap = trap});
  } else if (stage.staged().empty()) {
    stage.replace_by({.kind = EffectKind::nothing});
  }
  return frame_at<EffectHeader>(stage.staged());
}

TrapKind QueryRunner::inspect(const Actor& actor, const Handler& handler, const Delivery& query) {
  host_.stage().begin();
  const TrapKind trap = run(actor, handler, query);
  if (trap != TrapKind::none) host_.traps().report({query.target, query.message_type, query.cause_seq}, trap, nullptr);
  return trap;
}

[[gnu::no_stack_protector]] TrapKind QueryRunner::run(const Actor& actor, const Handler& handler,
                                                      const Delivery& query) {
  InvocationObserver* const observer = host_.invocation_observer();
  if (observer != nullptr) [[unlikely]]
    observer->before({actor, handler, query, InvocationInfo{.kind = InvocationKind::query}});
  const auto user_code = [&] {
    const QueryStep step(arena_);
    arena_.preserve(actor.root(), actor.type->root_bytes);
    environment_.enter_thread();
    call(handler, actor.root(), query);
  };
  const TrapKind trap = host_.traps().guard(user_code, TrapReporter::Code::query);
  if (observer != nullptr) [[unlikely]]
    observer->after(trap, host_.stage().staged());
  // Undo writes to `mutable` members. Queries are not replicated, so such a write would make this replica diverge.
  arena_.undo();
  if (trap != TrapKind::none) [[unlikely]]
    interrupt_objects(trap, handler, query);
  if (observer != nullptr) [[unlikely]]
    observer->settled(actor, trap, {});
  return trap;
}

/// Answers a query for an actor that does not exist yet, by running it on a temporary actor in its initial state.
TrapKind QueryRunner::run_on_initial_state(const ActorType& type, const Handler& handler, const Delivery& query) {
  empty_actor_.attach(arena_, 0);
  const auto user_code = [&] {
    const QueryStep step(arena_);
    std::byte* const root = arena_.at(arena_.allocate(type.root_bytes));
    environment_.enter_thread();
    if (!run_with_landing([&] { type.construct(root); })) return;
    call(handler, root, query);
  };
  const TrapKind trap = host_.traps().guard(user_code, TrapReporter::Code::query);
  arena_.undo();
  if (trap != TrapKind::none) interrupt_objects(trap, handler, query);
  return trap;
}

/// The query may have ended inside a hosted object of its own actor, or of the one that it was reading.
[[gnu::noinline]] void QueryRunner::interrupt_objects(TrapKind trap, const Handler& handler, const Delivery& query) {
  if (trap == TrapKind::refused || trap == TrapKind::query_suspended) return;
  host_.hosted().fail_query(arena_, query, handler, trap);
  if (handler.is_global && directory_ != nullptr)
    host_.hosted().fail_query(directory_->last_opened(), query, handler, trap);
}

inline void QueryRunner::call(const Handler& handler, const std::byte* root, const Delivery& query) {
  GlobalQuery context(query, host_.stage(), directory_);
  // A query that crashes or times out inside GlobalQuery::read() has not closed the actor that it was reading.
  const auto close = [](ActorDirectory* directory) { directory->close(); };
  const std::unique_ptr<ActorDirectory, decltype(close)> visit(handler.is_global ? directory_ : nullptr);
  host_.monitor().run_query({handler, root, query.payload.data(), context}, query);
}

}  // namespace lockstep
