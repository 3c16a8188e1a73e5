// SPDX-License-Identifier: Apache-2.0
#include "backup/rclone_process.hpp"

#include <fmt/format.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <fstream>
#include <optional>
#include <utility>

namespace lockstep {
namespace {

std::string contents_of(const Descriptor& file) {
  std::string text(static_cast<std::size_t>(std::max<off_t>(::lseek(file.get(), 0, SEEK_END), 0)), '\0');
  text.resize(static_cast<std::size_t>(std::max<ssize_t>(::pread(file.get(), text.data(), text.size(), 0), 0)));
  return text;
}

/// Returns how many bytes a process has read and written, including those of its sockets. See proc_pid_io(5).
std::optional<std::uint64_t> transferred_bytes(pid_t pid) {
  std::ifstream file(fmt::format("/proc/{}/io", pid));
  std::string name;
  std::uint64_t read = 0;
  std::uint64_t written = 0;
  return file >> name >> read >> name >> written ? std::optional(read + written) : std::nullopt;
}

}  // namespace

Result<RcloneProcess> RcloneProcess::start(std::vector<std::string> arguments, std::vector<std::string> variables,
                                           int input) {
  Descriptor output(::memfd_create("rclone output", MFD_CLOEXEC));
  Descriptor errors(::memfd_create("rclone errors", MFD_CLOEXEC));
  if (!output.is_open() || !errors.is_open()) return system_failure("create", "a memory file", errno);

  arguments.insert(arguments.begin(), "rclone");
  auto started = ChildProcess::start(
      {.file = "rclone",
       .arguments = std::move(arguments),
       .variables = std::move(variables),
       .descriptors = {{STDIN_FILENO, input}, {STDOUT_FILENO, output.get()}, {STDERR_FILENO, errors.get()}},
       .close_other_descriptors = true,
       .own_process_group = true,
       .reset_signals = true});
  if (!started)
    return fail(ErrorCode::unsupported,
                fmt::format("a remote needs rclone: {}; install the package rclone, or write ./ before the name of a "
                            "directory",
                            started.error().message));
  return RcloneProcess{std::move(output), std::move(errors), std::move(*started)};
}

std::string RcloneProcess::output() const {
  return contents_of(output_file);
}

std::string RcloneProcess::last_errors() const {
  std::string text = contents_of(error_file);
  text.erase(text.find_last_not_of('\n') + 1);
  text.erase(0, text.size() - std::min<std::size_t>(text.size(), 600));
  std::ranges::replace(text, '\n', ' ');
  return text;
}

bool StallDetector::has_stalled() {
  constexpr std::uint64_t min_bytes = 64U << 10U;
  if (std::chrono::steady_clock::now() < period_end_) return false;

  const auto bytes = transferred_bytes(pid_);
  if (bytes && *bytes < bytes_at_start_ + min_bytes) return true;
  start_period();
  return false;
}

void StallDetector::start_period() {
  bytes_at_start_ = transferred_bytes(pid_).value_or(0);
  period_end_ = std::chrono::steady_clock::now() + std::chrono::minutes(2);
}

}  // namespace lockstep
