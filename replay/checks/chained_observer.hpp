// SPDX-License-Identifier: Apache-2.0
#pragma once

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

  /// Hooks for the derived class: enter() runs just before the actor's handler, and leave() just after it. The
  /// previously installed observer is called before enter() and after leave(), so this one does not see its activity.
  virtual void enter(const Actor&, const Handler&, const Delivery&) {}
  virtual void leave() {}

 private:
  void before(const Actor& actor, const Handler& handler, const Delivery& delivery) final {
    if (next_ != nullptr) next_->before(actor, handler, delivery);
    enter(actor, handler, delivery);
  }
  void started() final {
    if (next_ != nullptr) next_->started();
  }
  void after(TrapKind trap, std::span<const std::byte> effects) final {
    leave();
    if (next_ != nullptr) next_->after(trap, effects);
  }
  void settled() final {
    if (next_ != nullptr) next_->settled();
  }
  void on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) final {
    if (next_ != nullptr) next_->on_write_event(arena, event, offset, bytes);
  }

  ActorHost& host_;
  InvocationObserver* next_;
};

}  // namespace lockstep
