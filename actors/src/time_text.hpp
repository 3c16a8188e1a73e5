// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The functions of lockstep/time.hpp, for 128 bits of nanoseconds. Actor state can have coarser types than Time and
/// Duration, with wider ranges.

#include <optional>
#include <string>
#include <string_view>

#include "lockstep/detail/persistent.hpp"

namespace lockstep::detail {

/// Returns nullopt for a year outside 0 to 9999.
[[nodiscard]] std::optional<std::string> format_time_ns(Int128 time_ns, bool has_fraction);
[[nodiscard]] std::optional<Int128> parse_time_ns(std::string_view text);
[[nodiscard]] std::string format_duration_ns(Int128 duration_ns);
[[nodiscard]] std::optional<Int128> parse_duration_ns(std::string_view text);

}  // namespace lockstep::detail
