// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <vector>

#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/host_handle.hpp"

namespace lockstep {

/// Base class for an observer that installs itself on an ActorHost and forwards every event to the previously installed
/// observer, if any. Destroy the observers of one host in reverse order of construction.
class ChainedObserver : public InvocationObserver {
 public:
  explicit ChainedObserver(HostHandle host) : host_(host), next_(host.invocation_observer()) {
    host.observe_invocations(this);
  }
  ChainedObserver(const ChainedObserver&) = delete;
  ChainedObserver& operator=(const ChainedObserver&) = delete;

  /// Lets only this observer watch `code`, which runs hosted code of `actor`. Call between handlers.
  template <class Code>
  void watch_hosted(const Address& actor, const Code& code) {
    enter_hosted(actor);
    code();
    leave();
  }

 protected:
  ~ChainedObserver() { host_.observe_invocations(next_); }

  /// Hooks for the derived class: enter() runs just before a handler starts or continues after an invoke(). leave()
  /// runs when it ends or invokes another. The previously installed observer is called before enter() and after
  /// leave(), so this one does not see its activity. Neither does it see the loading of an actor.
  virtual void enter(const Actor&, const Handler&, const Delivery&) {}
  virtual void leave() {}
  /// Replaces enter() for a save or a rebuild of a hosted object outside a handler.
  virtual void enter_hosted(const Address&) {}

  void before(const Invocation& invocation) override {
    suspend();
    if (next_ != nullptr) next_->before(invocation);
    running_.push_back(invocation);
    enter(invocation.actor, invocation.handler, invocation.delivery);
  }
  void after(TrapKind trap, std::span<const std::byte> effects) override {
    leave();
    running_.pop_back();
    if (next_ != nullptr) next_->after(trap, effects);
    resume();
  }
  void settled(const Actor& actor, TrapKind trap, std::span<const StagedTimer> timers) override {
    if (next_ != nullptr) next_->settled(actor, trap, timers);
  }
  void before_save(const Actor& actor, const detail::HostedField& field) override {
    begin_hosted(actor.address(), [&] { next_->before_save(actor, field); });
  }
  void after_save(const Actor& actor, const detail::HostedField& field) override {
    end_hosted([&] { next_->after_save(actor, field); });
  }
  void before_rebuild(const detail::Rebuild& rebuild) override {
    begin_hosted(rebuild.actor, [&] { next_->before_rebuild(rebuild); });
  }
  void after_rebuild(const detail::Rebuild& rebuild) override {
    end_hosted([&] { next_->after_rebuild(rebuild); });
  }

  [[nodiscard]] HostHandle observed_host() const { return host_; }

 private:
  void suspend() {
    if (!running_.empty() || !hosted_.empty()) leave();
  }
  void resume() {
    if (!running_.empty()) return enter(running_.back().actor, running_.back().handler, running_.back().delivery);
    if (!hosted_.empty()) enter_hosted(hosted_.back());
  }
  template <class Forward>
  void begin_hosted(const Address& actor, const Forward& forward) {
    suspend();
    if (next_ != nullptr) forward();
    hosted_.push_back(actor);
    resume();
  }
  template <class Forward>
  void end_hosted(const Forward& forward) {
    leave();
    hosted_.pop_back();
    if (next_ != nullptr) forward();
    resume();
  }

  void started() final {
    if (next_ != nullptr) next_->started();
  }
  void before_load() final {
    suspend();
    if (next_ != nullptr) next_->before_load();
  }
  void after_load() final {
    if (next_ != nullptr) next_->after_load();
    resume();
  }
  void before_compaction(const Actor& actor) final {
    if (next_ != nullptr) next_->before_compaction(actor);
  }
  void on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) final {
    if (next_ != nullptr) next_->on_write_event(arena, event, offset, bytes);
  }

  HostHandle host_;
  InvocationObserver* next_;
  std::vector<Invocation> running_;
  std::vector<Address> hosted_;  // The actors of the running save and rebuild.
};

}  // namespace lockstep
