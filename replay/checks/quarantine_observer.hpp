// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <memory>
#include <span>
#include <vector>

#include "actors/src/memory/quarantine.hpp"
#include "replay/checks/chained_observer.hpp"

namespace lockstep {

/// Runs each handler and query in a Quarantine. Create it after the observers that read an actor's image.
class QuarantineObserver final : ChainedObserver {
 public:
  explicit QuarantineObserver(HostHandle host) : ChainedObserver(host) {}

 private:
  void before(const Invocation& invocation) override {
    ChainedObserver::before(invocation);

    Arena& arena = *invocation.actor.arena;
    const bool invokes_itself = Quarantine::of(arena) != nullptr;
    quarantines_.push_back(invokes_itself ? nullptr
                                          : std::make_unique<Quarantine>(arena, invocation.handler.is_query()));
  }
  void after(TrapKind trap, std::span<const std::byte> effects) override {
    quarantines_.pop_back();
    ChainedObserver::after(trap, effects);
  }

  std::vector<std::unique_ptr<Quarantine>> quarantines_;  // One for each running handler.
};

}  // namespace lockstep
