// SPDX-License-Identifier: Apache-2.0
#pragma once

/// BuildId: which build of a program a process runs, so that members of a cluster notice when they run two. It is the
/// beginning of the GNU build ID that the linker leaves in a program (`file` and `readelf -n` print it), or, of a
/// program without one, a digest of its file. Any thread.

#include <cstdint>
#include <string>

namespace lockstep::cluster {

struct BuildId {
  std::uint8_t bytes[16] = {};

  friend bool operator==(const BuildId&, const BuildId&) = default;
  /// The first 12 hex digits.
  [[nodiscard]] std::string text() const;
};
static_assert(sizeof(BuildId) == 16);

/// Of this process; found once.
[[nodiscard]] const BuildId& own_build();

}  // namespace lockstep::cluster
