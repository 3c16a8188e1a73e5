// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Error describes a failed operation on a file, a socket or other outside input. It is returned in std::expected and
/// is never created on the hot path.
///
/// `message` says what failed, on which object, and what to do. Programs branch on `code`.

#include <expected>
#include <string>
#include <string_view>
#include <utility>

namespace lockstep {

enum class ErrorCode {
  usage,         ///< A flag or a configuration value is invalid.
  io,            ///< A system call failed. The message includes errno.
  corrupt,       ///< Previously durable data is corrupt.
  ambiguous,     ///< Data is missing, and it is unknown whether its write had been acknowledged.
  incompatible,  ///< The data belongs to a newer version, another cluster or another application.
  busy,          ///< A resource, such as a lock or port, is in use.
  full,          ///< Out of space, or a limit was reached.
  unsupported,   ///< The host lacks a required feature.
  diverged,      ///< Replay produced different results from those recorded.
  incomplete,    ///< A check could not be carried out. This must not be treated as success.
};

/// The special members and fail() are out of line. Thousands of error paths would otherwise compile std::string's code.
struct Error {
  Error() = default;
  Error(ErrorCode kind, std::string text);
  Error(const Error& other);
  Error(Error&& other) noexcept;
  Error& operator=(const Error& other);
  Error& operator=(Error&& other) noexcept;
  ~Error();

  ErrorCode code = ErrorCode::io;
  std::string message;
};

template <class T>
using Result = std::expected<T, Error>;

[[nodiscard]] std::unexpected<Error> fail(ErrorCode code, std::string message);
[[nodiscard]] std::unexpected<Error> fail(ErrorCode code, const char* message);

/// Moves the value out of `result`. LOCKSTEP_TRY uses this function instead of operator*, so that its caller can ignore
/// the value without a compiler warning.
template <class T, class E>
T take_value(std::expected<T, E>& result) {
  return *std::move(result);
}

}  // namespace lockstep

/// Evaluates an expression that returns a std::expected. On error, the enclosing function returns that error.
/// Otherwise the macro yields the value:
///
///     const FileId file = LOCKSTEP_TRY(disk.open(path, OpenMode::read));
///     LOCKSTEP_TRY(disk.sync(file));
///
/// It uses a statement expression, which g++ and clang support.
#define LOCKSTEP_TRY(...)                                                             \
  __extension__({                                                                     \
    auto lockstep_result = (__VA_ARGS__);                                             \
    if (!lockstep_result) return std::unexpected(std::move(lockstep_result).error()); \
    ::lockstep::take_value(lockstep_result);                                          \
  })

namespace lockstep {

// Converts an errno to an Error that names the operation, the object and a remedy. Thread-safe; not for the hot path.

/// Returns text such as "ENOSPC (No space left on device)".
[[nodiscard]] std::string errno_text(int error);

/// Returns an error such as "write /data/000.seg: ENOSPC (No space left on device); free space on that file system".
[[nodiscard]] Error system_error(std::string_view operation, std::string_view object, int error);

[[nodiscard]] std::unexpected<Error> system_failure(std::string_view operation, std::string_view object, int error);

/// Maps an ErrorCode to an errno, for Disk's asynchronous completions.
[[nodiscard]] int errno_of(ErrorCode code);

}  // namespace lockstep
