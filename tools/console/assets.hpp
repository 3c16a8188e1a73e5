// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The console's web files, which web/build.mjs embeds. Thread-safe.

#include <string_view>

namespace lockstep::console {

/// Returns the content of a file such as "app.js". Empty for an unknown name, or in a build without the console.
[[nodiscard]] std::string_view asset(std::string_view name);

}  // namespace lockstep::console
