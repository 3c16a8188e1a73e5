// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/output.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <cerrno>
#include <cstdio>
#include <nlohmann/json.hpp>

#include "backup/fetch.hpp"
#include "base/error.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "runtime/core/periodic_thread.hpp"
#include "server/admin/admin_client.hpp"

namespace lockstep {

void print_json_line(const nlohmann::json& value) {
  fmt::print("{}\n", with_backup_locations(json_text(value)));
}

JsonStream::JsonStream(std::FILE* file, const char* array_name) : file_(file) {
  json_.begin_object();
  json_.key(array_name).begin_array();
  flush();
}

void JsonStream::add(const nlohmann::json& element) {
  json_.verbatim('\n' + json_text(element));
  flush();
}

void JsonStream::finish(const nlohmann::json& rest) {
  text_ += '\n';
  json_.end_array();
  for (const auto& member : rest.items())
    json_.key(member.key()).verbatim(with_backup_locations(json_text(member.value())));
  json_.end_object();
  text_ += '\n';
  flush();
}

void JsonStream::flush() {
  fmt::print(file_, "{}", text_);
  text_.clear();
}

ExitCode report(const Error& error) {
  // fmt::print would throw if stderr is unwritable, and the exit code would be lost.
  std::fputs(fmt::format("lockstep: {}\n", escape_controls(with_backup_locations(error.message))).c_str(), stderr);
  return exit_code_of(error.code);
}

ExitCode conclude(const Result<ExitCode>& result) {
  return result ? *result : report(result.error());
}

ExitCode conclude(const Result<void>& result) {
  return result ? ExitCode::success : report(result.error());
}

ExitCode exit_within_a_second(ExitCode code) {
  static std::optional<PeriodicThread> deadline;
  deadline.emplace("exit", std::chrono::seconds(1), [code] { std::_Exit(std::to_underlying(code)); });
  return code;
}

Error stdout_error(int error) {
  const std::string why = error == 0 ? std::string() : fmt::format(": {}", errno_text(error));
  return {ErrorCode::io, fmt::format("cannot write to stdout{}; the output is incomplete", why)};
}

Result<void> flush_stdout() {
  errno = 0;
  if (std::fflush(stdout) == 0 && std::ferror(stdout) == 0) return {};
  return std::unexpected(stdout_error(errno));
}

void hold_standard_descriptors() {
  for (const int descriptor : {STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO})
    if (fcntl(descriptor, F_GETFD) < 0) open("/dev/null", descriptor == STDERR_FILENO ? O_WRONLY : O_RDONLY);
}

namespace {

/// Each element of `units` is `factor` times the previous one. A number of the first unit has no decimals.
std::string scaled_text(double number, double factor, std::initializer_list<const char*> units) {
  const char* const* unit = units.begin();
  for (; number >= 999.5 && unit + 1 != units.end(); ++unit) number /= factor;
  const int decimals = unit == units.begin() || number >= 99.95 ? 0 : number >= 9.995 ? 1 : 2;
  return fmt::format("{:.{}f} {}", number, decimals, *unit);
}

}  // namespace

std::string bytes_text(std::uint64_t bytes) {
  return scaled_text(static_cast<double>(bytes), 1024, {"B", "KiB", "MiB", "GiB", "TiB"});
}

std::string nanoseconds_text(std::uint64_t ns) {
  return scaled_text(static_cast<double>(ns), 1000, {"ns", "us", "ms", "s"});
}

std::string per_second_text(double rate) {
  return scaled_text(rate, 1000, {"/s", "k/s", "M/s"});
}

std::string unfence_command(const std::vector<std::string>& admins) {
  return admin_command("recover unfence", admins);
}

std::string admin_command(std::string_view arguments, const std::vector<std::string>& admins) {
  std::string command = fmt::format("{} {}", shell_word(program_invocation_name), arguments);
  if (!admins.empty()) command += " --admin " + join(admins, " ", shell_word);

  const auto& [token_file, ca_file] = admin_credentials();
  if (!token_file.empty()) command += " --token-file " + shell_word(token_file);
  if (!ca_file.empty()) command += " --tls-ca " + shell_word(ca_file);
  return command;
}

std::string next_command(std::string_view arguments, const std::string& data) {
  return fmt::format("{} {} --data {}", shell_word(program_invocation_name), arguments,
                     shell_word(with_backup_locations(data)));
}

}  // namespace lockstep
