// SPDX-License-Identifier: Apache-2.0
#pragma once

/// BuildId lets members detect that they run different builds. It is a prefix of the GNU build ID (see `readelf -n`),
/// or a hash of the executable if that has no build ID. Thread-safe.

#include <cstdint>
#include <string>

namespace lockstep::cluster {

struct BuildId {
  std::uint8_t bytes[16] = {};

  friend bool operator==(const BuildId&, const BuildId&) = default;
  /// Returns the first 12 hex digits.
  [[nodiscard]] std::string text() const;
};
static_assert(sizeof(BuildId) == 16);

/// Returns the build ID of an open executable, or zeros if the file cannot be read.
[[nodiscard]] BuildId build_of(int descriptor);
/// Returns the cached build ID of this process.
[[nodiscard]] const BuildId& own_build();

}  // namespace lockstep::cluster
