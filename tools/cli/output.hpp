// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Commands print results to stdout, and errors and progress to stderr. A failed write to stdout throws
/// std::system_error; flush_stdout() detects lost buffered output. A closed pipe terminates the process with SIGPIPE.
/// Single-threaded.

#include <cstdio>
#include <nlohmann/json_fwd.hpp>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "base/exit_code.hpp"
#include "base/json_writer.hpp"

namespace lockstep {

/// Prints one line. Invalid UTF-8 becomes U+FFFD.
void print_json_line(const nlohmann::json& value);

/// Writes a JSON object whose first member is a long array, without holding that array in memory. Each element takes
/// one line. A failed write throws std::system_error.
class JsonStream {
 public:
  JsonStream(std::FILE* file, const char* array_name);
  JsonStream(const JsonStream&) = delete;
  JsonStream& operator=(const JsonStream&) = delete;
  void add(const nlohmann::json& element);
  /// Ends the array, then appends the fields of the JSON object `rest` and closes the outer object.
  void finish(const nlohmann::json& rest);

 private:
  void flush();

  std::FILE* file_;
  std::string text_;
  JsonWriter json_{text_};
};

/// Prints an error to stderr and returns its exit code.
ExitCode report(const Error& error);
/// Returns the exit code of a command's result, and prints its error if it has one.
ExitCode conclude(const Result<ExitCode>& result);
ExitCode conclude(const Result<void>& result);

/// Ends the process with `code` if it still runs after a second, for a destructor that may wait long. Returns `code`.
ExitCode exit_within_a_second(ExitCode code);

/// Builds the error for a failed write. `error` is an errno, or 0 if unknown.
[[nodiscard]] Error stdout_error(int error);

/// Flushes stdout and fails if any output was lost.
[[nodiscard]] Result<void> flush_stdout();

/// Opens /dev/null in place of a closed stdin, stdout or stderr. Otherwise a journal file could get that descriptor and
/// receive printed output. The replacement for stdout is read-only, so writes to it still fail.
void hold_standard_descriptors();

/// These three functions format a quantity with about three digits: "1.25 MiB", "310 ns", "52.4 k/s".
[[nodiscard]] std::string bytes_text(std::uint64_t bytes);
[[nodiscard]] std::string nanoseconds_text(std::uint64_t ns);
[[nodiscard]] std::string per_second_text(double rate);

/// Builds a command line to suggest to the user: "PROGRAM ARGUMENTS --data DATA", where PROGRAM is argv[0].
[[nodiscard]] std::string next_command(std::string_view arguments, const std::string& data);
/// Builds "PROGRAM ARGUMENTS", with this command's options for the admin port. `admins` may be empty.
[[nodiscard]] std::string admin_command(std::string_view arguments, const std::vector<std::string>& admins);
/// Returns the command line that brings back the fenced members among `admins`.
[[nodiscard]] std::string unfence_command(const std::vector<std::string>& admins);

}  // namespace lockstep
