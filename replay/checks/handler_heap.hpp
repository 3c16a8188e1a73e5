// SPDX-License-Identifier: Apache-2.0
#pragma once

/// While a HandlerHeap observes an ActorHost, malloc() and operator new in application code use a special heap. That
/// heap fills blocks with a chosen byte and allocates in a chosen address order, to expose handlers that depend on
/// either. The runtime keeps using the program's allocator. Any thread may free a block, at any time. All observed
/// hosts must run on one thread.

#include <cstdint>

#include "replay/checks/chained_observer.hpp"

namespace lockstep {

class HandlerHeap final : public ChainedObserver {
 public:
  struct Options {
    std::uint8_t fill = 0;    ///< The byte with which new and freed blocks are filled.
    bool descending = false;  ///< If true, an invocation's allocations have descending addresses.
  };

  /// Redirects the allocation functions. Call it once per process. Returns false if operator new is not affected, as in
  /// a program that contains its own allocator.
  [[nodiscard]] static bool install(const Options& options);
  /// Returns true if the heap was ever full. The program's allocator has then supplied the blocks.
  [[nodiscard]] static bool has_overflowed();

  explicit HandlerHeap(HostHandle host) : ChainedObserver(host) {}

 private:
  void enter(const Actor&, const Handler&, const Delivery&) override;
  void enter_hosted(const Address&) override;
  void leave() override;
};

}  // namespace lockstep
