// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>
#include <cstring>

#include "actors/src/memory/quarantine.hpp"
#include "replay/checks/chained_observer.hpp"

namespace lockstep {

/// Exposes reads of uninitialised local variables, by filling the unused stack with the byte `fill` before each handler
/// runs. Create it after the ActorHost's other observers.
class StackFiller final : ChainedObserver {
 public:
  StackFiller(HostHandle host, std::uint8_t fill) : ChainedObserver(host), fill_(fill) {}

 private:
  [[gnu::no_sanitize_address]] void prepare_stack() override {
    char unused[32U << 10U];
    std::memset(unused, fill_, sizeof unused);
    asm volatile("" : : "r"(unused) : "memory");
  }

  std::uint8_t fill_;
};

}  // namespace lockstep
