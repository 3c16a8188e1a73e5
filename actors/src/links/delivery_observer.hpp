// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets another build replay the deliveries of a link. A Deliver refers to this group's calls by number and hash, and
/// both differ in a build that changes, adds or omits a call. The *baseline*, the build that wrote the journal,
/// therefore describes each Deliver that it accepts. Only a replay with one executor may set an observer.

#include <cstdint>
#include <vector>

namespace lockstep::detail {

/// Identifies a call across builds.
struct CallIdentity {
  std::uint64_t route = 0;    ///< Hash of the causing record's seq, the caller, the callee and the message type.
  std::uint64_t content = 0;  ///< Hash of the message.
};

struct AcceptedDelivery {
  std::uint64_t seq = 0;
  std::uint64_t oldest_call_seq = 0;     ///< No earlier record has caused a call that the baseline's link still holds.
  std::vector<CallIdentity> calls = {};  ///< One for each outcome. It is zero if the link does not hold the call.
};

class DeliveryObserver {
 public:
  virtual ~DeliveryObserver() = default;

  [[nodiscard]] virtual bool is_baseline() const = 0;
  /// Called in the baseline.
  virtual void add(const AcceptedDelivery& delivery) = 0;
  /// Called in the other build. Returns null if the baseline has not accepted the Deliver in record `seq`.
  [[nodiscard]] virtual const AcceptedDelivery* find(std::uint64_t seq) = 0;

  static inline DeliveryObserver* current = nullptr;
};

}  // namespace lockstep::detail
