// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An audit asserts the invariants of every message, reply or connection that a component holds. That is too slow for
/// a production node, so audits run only in the simulator and in sanitizer builds.

#include <cstddef>

#include "lockstep/detail/assert.hpp"

namespace lockstep {

/// True in a sanitizer build. Set it only while no other thread runs.
extern bool audits_are_enabled;

/// Only the mutation tests set this, to show that the simulator's oracle finds a bug without LOCKSTEP_CROSS_CHECK.
extern bool cross_checks_are_muted;

/// Spaces out the audits of a large structure, so that their average cost is bounded. Not thread-safe.
class AuditPacer {
 public:
  /// Call at each opportunity for an audit.
  [[nodiscard]] bool is_due() {
    if (!audits_are_enabled) [[likely]]
      return false;
    if (skips_ == 0) return true;
    --skips_;
    return false;
  }
  void note_audited(std::size_t items) { skips_ = items / 64; }

 private:
  std::size_t skips_ = 0;
};

}  // namespace lockstep

/// Asserts an invariant that the simulator's oracle also checks, from outside the node.
#define LOCKSTEP_CROSS_CHECK(condition, cause) LOCKSTEP_ASSERT((condition) || ::lockstep::cross_checks_are_muted, cause)
