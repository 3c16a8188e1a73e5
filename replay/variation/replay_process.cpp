// SPDX-License-Identifier: Apache-2.0
#include "replay/variation/replay_process.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <poll.h>
#include <spawn.h>
#include <sys/mman.h>
#include <sys/personality.h>
#include <sys/wait.h>

#include <csignal>

#include "base/decimal.hpp"
#include "base/system_error.hpp"
#include "replay/process_support.hpp"
#include "replay/variation/variation.hpp"

namespace lockstep {
namespace {

constexpr std::string_view crash_report_phrase = " crashed the program: ";  // See crash_handler.cpp.
constexpr std::size_t max_frame_header_bytes = 64;
constexpr std::size_t max_frame_body_bytes = std::size_t{4} << 30U;

}  // namespace

ReplayProcess::~ReplayProcess() {
  if (pid_ == 0) return;
  kill(pid_, SIGKILL);
  waitpid(pid_, nullptr, 0);
}

Result<void> ReplayProcess::start(const std::string& program, const StreamSettings& settings) {
  program_ = program == this_program ? program_invocation_name : program;
  error_output_.reset(::fdopen(::memfd_create("stderr", MFD_CLOEXEC), "w+"));
  int ends[2];
  if (error_output_ == nullptr || pipe2(ends, O_CLOEXEC) != 0)
    return system_failure("capture the output of", program_, errno);
  pipe_.reset(ends[0]);
  const Descriptor write_end(ends[1]);
  std::vector<std::string> arguments{program_, "replay", "stream", settings.encode()};
  // Pad the argument so that all children get the same length, because the length affects their stack addresses.
  arguments.back().resize((arguments.back().size() / 1024 + 1) * 1024, ' ');
  std::vector<std::string> environment = environment_for(settings.variation);

  posix_spawn_file_actions_t files;
  posix_spawn_file_actions_init(&files);
  posix_spawn_file_actions_addopen(&files, STDIN_FILENO, "/dev/null", O_RDONLY, 0);
  posix_spawn_file_actions_addopen(&files, STDOUT_FILENO, "/dev/null", O_WRONLY, 0);
  posix_spawn_file_actions_adddup2(&files, fileno(error_output_.get()), STDERR_FILENO);
  posix_spawn_file_actions_adddup2(&files, write_end.get(), record_stream_descriptor);
  // Disable address space randomisation in the child, except in the "addresses" variation, which tests whether a
  // handler depends on memory addresses. If a container forbids personality(), all children have random addresses. Such
  // a handler is then reported by the "repeat" variation, which otherwise changes nothing.
  const auto own = static_cast<unsigned long>(personality(0xFFFFFFFF));
  constexpr unsigned long fixed_addresses = ADDR_NO_RANDOMIZE;
  personality(settings.variation == "addresses" ? own & ~fixed_addresses : own | fixed_addresses);
  const int error =
      posix_spawnp(&pid_, program.c_str(), &files, nullptr, argv_of(arguments).data(), argv_of(environment).data());
  personality(own);
  posix_spawn_file_actions_destroy(&files);
  if (error != 0) return system_failure("execute", program_, error);
  return {};
}

Result<void> ReplayProcess::advance(std::chrono::seconds patience) {
  const FrameHeader frame = LOCKSTEP_TRY(read_frame(patience));
  if (frame.kind == "error" && frame.number <= static_cast<std::uint64_t>(ErrorCode::incomplete))
    return fail(static_cast<ErrorCode>(frame.number), fmt::format("{}: {}", program_, body_));
  if (!start_batch_) {
    if (frame.kind == "start" && frame.number == record_stream_version)
      start_batch_ = parse_decimal<std::uint64_t>(body_);
    return start_batch_ ? advance(patience) : not_a_replayer();
  }
  if (frame.kind == "end") {
    end_ = LOCKSTEP_TRY(StreamEnd::decode(body_));
    batch_ = no_batch;
    body_ = {};
    return {};
  }
  if (frame.kind != "batch" || frame.number <= batch_ || frame.number == no_batch) return not_a_replayer();
  batch_ = frame.number;
  return {};
}

Result<ReplayProcess::FrameHeader> ReplayProcess::read_frame(std::chrono::seconds patience) {
  while (!unread_.contains('\n')) {
    if (unread_.size() > max_frame_header_bytes) return not_a_replayer();
    LOCKSTEP_TRY(read_more(patience));
  }
  const std::string_view line = unread_.substr(0, unread_.find('\n'));
  const std::size_t first_space = line.find(' ');
  const std::size_t last_space = line.rfind(' ');
  const auto number = parse_decimal<std::uint64_t>(line.substr(first_space + 1, last_space - first_space - 1));
  const auto bytes = parse_decimal<std::size_t>(line.substr(last_space + 1));
  if (!number || !bytes || *bytes > max_frame_body_bytes) return not_a_replayer();
  FrameHeader header{std::string(line.substr(0, first_space)), *number};
  unread_.remove_prefix(line.size() + 1);
  while (unread_.size() < *bytes) LOCKSTEP_TRY(read_more(patience));
  body_ = unread_.substr(0, *bytes);
  unread_.remove_prefix(*bytes);
  return header;
}

Result<void> ReplayProcess::read_more(std::chrono::seconds patience) {
  pollfd readable{pipe_.get(), POLLIN, 0};
  const timespec limit{patience.count(), 0};
  if (patience.count() != 0 && ppoll(&readable, 1, &limit, nullptr) == 0)
    return fail(ErrorCode::incomplete,
                fmt::format("{} made no progress for {} s after batch {}; a handler may be in an endless loop",
                            program_, patience.count(), batch_));
  char piece[64U << 10U];
  const ssize_t bytes = ::read(pipe_.get(), piece, sizeof piece);
  if (bytes == 0) return explain_exit();
  if (bytes < 0) return errno == EINTR ? Result<void>() : system_failure("read the output of", program_, errno);
  buffer_.erase(0, buffer_.size() - unread_.size());
  unread_ = buffer_.append(piece, static_cast<std::size_t>(bytes));
  return {};
}

std::unexpected<Error> ReplayProcess::explain_exit() {
  int status = 0;
  waitpid(std::exchange(pid_, 0), &status, 0);
  if (!start_batch_ && !WIFSIGNALED(status)) return not_a_replayer();
  const std::string how =
      WIFSIGNALED(status) ? fmt::format("signal {}", WTERMSIG(status)) : fmt::format("status {}", WEXITSTATUS(status));
  const std::string output = last_output();
  return fail(output.contains(crash_report_phrase) ? ErrorCode::diverged : ErrorCode::incomplete,
              fmt::format("{} ended with {}{}", program_, how, output));
}

std::unexpected<Error> ReplayProcess::not_a_replayer() const {
  return fail(
      ErrorCode::incompatible,
      fmt::format(
          "{} did not replay the journal; it must be a build of this application with the same version of lockstep{}",
          program_, last_output()));
}

/// Returns a newline and the child's crash report, or else its last line on stderr. Empty if the child printed nothing.
std::string ReplayProcess::last_output() const {
  constexpr off_t max_bytes = 64 << 10;
  const int file = fileno(error_output_.get());
  std::string text(max_bytes, '\0');
  const ssize_t bytes = pread(file, text.data(), text.size(), std::max<off_t>(0, lseek(file, 0, SEEK_END) - max_bytes));
  if (bytes <= 0) return "";
  text.resize(static_cast<std::size_t>(bytes));
  if (text.ends_with('\n')) text.pop_back();
  return '\n' + text.substr(text.rfind('\n', text.rfind(crash_report_phrase)) + 1);
}

}  // namespace lockstep
