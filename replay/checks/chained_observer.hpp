// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <vector>

#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/observers.hpp"

namespace lockstep {

/// Base class for an observer that installs itself on an ActorHost and forwards every event to the previously installed
/// observer, if any. Destroy the observers of one host in reverse order of construction.
class ChainedObserver : public InvocationObserver {
 public:
  explicit ChainedObserver(ActorHost& host) : host_(host), next_(host.invocation_observer()) {
    host.observe_invocations(this);
  }
  ChainedObserver(const ChainedObserver&) = delete;
  ChainedObserver& operator=(const ChainedObserver&) = delete;

 protected:
  ~ChainedObserver() { host_.observe_invocations(next_); }

  /// Hooks for the derived class: enter() runs just before a handler starts or continues after an invoke(). leave()
  /// runs when it ends or invokes another. The previously installed observer is called before enter() and after
  /// leave(), so this one does not see its activity. Neither does it see the loading of an actor.
  virtual void enter(const Actor&, const Handler&, const Delivery&) {}
  virtual void leave() {}

  void before(const Invocation& invocation) override {
    if (!running_.empty()) leave();
    running_.push_back(invocation);
    if (next_ != nullptr) next_->before(invocation);
    enter(invocation.actor, invocation.handler, invocation.delivery);
  }
  void after(TrapKind trap, std::span<const std::byte> effects) override {
    leave();
    if (next_ != nullptr) next_->after(trap, effects);
    running_.pop_back();
    if (!running_.empty()) enter(running_.back().actor, running_.back().handler, running_.back().delivery);
  }

 private:
  void started() final {
    if (next_ != nullptr) next_->started();
  }
  void settled(const Actor& actor, TrapKind trap, std::span<const StagedTimer> timers) final {
    if (next_ != nullptr) next_->settled(actor, trap, timers);
  }
  void before_load() final {
    if (!running_.empty()) leave();
    if (next_ != nullptr) next_->before_load();
  }
  void after_load() final {
    if (next_ != nullptr) next_->after_load();
    if (!running_.empty()) enter(running_.back().actor, running_.back().handler, running_.back().delivery);
  }
  void before_compaction(const Actor& actor) final {
    if (next_ != nullptr) next_->before_compaction(actor);
  }
  void on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) final {
    if (next_ != nullptr) next_->on_write_event(arena, event, offset, bytes);
  }

  ActorHost& host_;
  InvocationObserver* next_;
  std::vector<Invocation> running_;
};

}  // namespace lockstep
