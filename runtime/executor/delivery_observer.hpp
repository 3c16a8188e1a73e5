// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A DeliveryObserver is called before and after an Executor delivers each message, even if no handler runs because the
/// message is skipped or its actor does not exist. Only offline tools set one. All calls are made on the executor
/// thread.

#include "lockstep/detail/delivery.hpp"
#include "runtime/executor/crash_marker.hpp"

namespace lockstep {

class ActorHost;

struct ObservedDelivery {
  InvocationId id;
  InvocationKind kind;
  std::uint32_t round;
  const Delivery& delivery;
  ActorHost& host;
};

class DeliveryObserver {
 public:
  virtual void begin_delivery(const ObservedDelivery& observed) = 0;
  /// Called after the commit or rollback. `effects` holds the handler's output or the report of its trap.
  virtual void end_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects) = 0;

 protected:
  ~DeliveryObserver() = default;
};

}  // namespace lockstep
