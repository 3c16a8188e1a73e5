// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor type lists the library code that the determinism checks should accept in its handlers. All other checks
/// stay on, also for a function of the application that the library calls. A serving node ignores the list.
///
///     static constexpr lockstep::Exemption exemptions[] = {
///         lockstep::allow_library("box2d", "every member has the same build of Box2D"),
///         lockstep::allow_call("gettimeofday", "b2Timer::*", "only Box2D's profiler uses the time"),
///     };
///
/// Code is selected by a name or a shell pattern. It is compared with the NAME in `libNAME.so` and `include/NAME/`,
/// with a function's qualified name, namespace and class, and with the path of its source file. See
/// docs/reference/libraries.md.

#include <string_view>

namespace lockstep {

/// One entry of an actor type's `exemptions`. Make it with allow_library() or allow_call().
struct Exemption {
  std::string_view call;  ///< Empty for a library.
  std::string_view code;
  std::string_view reason;
};

/// Makes `dev lint` accept the use of `library`, and its findings inside that library. The report shows `reason`.
[[nodiscard]] consteval Exemption allow_library(std::string_view library, std::string_view reason) {
  return {.call = {}, .code = library, .reason = reason};
}

/// Makes checked mode accept a call that `caller` makes directly, or through the standard library. `call` is the name
/// or the number in the report of the forbidden call. Its result must not affect the state or any message.
[[nodiscard]] consteval Exemption allow_call(std::string_view call, std::string_view caller, std::string_view reason) {
  return {.call = call, .code = caller, .reason = reason};
}

}  // namespace lockstep
