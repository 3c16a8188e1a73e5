// SPDX-License-Identifier: Apache-2.0
#pragma once

/// While a HandlerHeap observes a host, malloc() and operator new give its handlers memory with a chosen content and a
/// chosen address order. The runtime keeps using the program's allocator. Any thread may free a block, at any time. All
/// observed hosts must run on one thread.

#include <cstdint>

#include "replay/intercept/chained_observer.hpp"

namespace lockstep {

class HandlerHeap final : ChainedObserver {
 public:
  struct Options {
    std::uint8_t fill = 0;    ///< The content of new and of freed blocks.
    bool descending = false;  ///< Whether each block of an invocation is below the previous one.
  };

  /// Redirects the allocation functions. Call it once per process. Returns false if operator new is not affected, as in
  /// a program that contains its own allocator.
  [[nodiscard]] static bool install(const Options& options);

  explicit HandlerHeap(ActorHost& host) : ChainedObserver(host) {}

 private:
  void enter(const Actor&, const Handler&, const Delivery&) override;
  void leave() override;
};

}  // namespace lockstep
