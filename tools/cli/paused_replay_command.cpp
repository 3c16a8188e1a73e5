// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/paused_replay_command.hpp"

#include <sys/wait.h>

#include <cstdlib>
#include <iostream>
#include <memory>

#include "base/decimal.hpp"
#include "base/json_text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/history/replayer.hpp"
#include "replay/process_support.hpp"
#include "replay/release/executable.hpp"
#include "replay/state/state_page.hpp"
#include "replay/trace/trace.hpp"
#include "runtime/executor/crash_handler.hpp"
#include "tools/cli/json_stream.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

Result<void> print_paused_state(PausedReplay& replay, const nlohmann::json& request) {
  const auto offset = parse_decimal<std::uint64_t>(request.value("offset", ""));
  StateSource* const source = LOCKSTEP_TRY(replay.take()).release();  // The process exits without freeing the state.
  fmt::print("{}\n",
             LOCKSTEP_TRY(show_state(*source, request.value("path", ""), {.offset = offset.value_or(0)})).json());
  return flush_stdout();
}

Result<void> print_paused_trace(Replayer& replayer, const nlohmann::json& request) {
  const TraceOptions options{.target = request.value("at", ""),
                             .timer_firings = parse_decimal<std::uint64_t>(request.value("timers", "")).value_or(0),
                             .max_invocations = request.at("max_invocations").get<std::uint64_t>(),
                             .paused = &replayer};
  JsonStream stream(stdout, "trees");
  const auto add = [&](const CausalTree& tree) { stream.add(tree); };
  stream.finish(json_summary("lockstep.trace/1", trace(replayer.directory(), replayer.application(), options, add)));
  return flush_stdout();
}

/// Answers one request, in the forked process. If the paused replay cannot reach the requested position, executes the
/// equivalent `state show` or `replay trace` command instead. That command reports the error, or runs the executable of
/// the release that the position belongs to.
Result<void> answer_paused_request(PausedReplay* replay, const nlohmann::json& request) {
  if (replay != nullptr && request.at("query") == "state") return print_paused_state(*replay, request);
  Replayer* const replayer = replay != nullptr ? replay->replayer_before_target() : nullptr;
  if (replayer != nullptr) return print_paused_trace(*replayer, request);
  const auto own = LOCKSTEP_TRY(ReleaseExecutable::own());
  return std::unexpected(own.exec(request.at("command").get<std::vector<std::string>>()));
}

Result<void> serve_paused_replay(const Application& application, const std::string& data) {
  install_crash_handler();
  PosixDisk disk;
  Progress progress("replaying", "messages", 0);
  PausedReplay replay({disk, &application, [&](std::uint64_t seq) { progress.update(seq); }}, data);
  for (std::string line; std::getline(std::cin, line);) {
    const nlohmann::json request = parse_json(line);
    const bool is_near = replay.approach(request.value("at", "")).has_value();
    const pid_t child = ::fork();
    if (child == 0) {
      become_expendable_child();
      const auto done = answer_paused_request(is_near ? &replay : nullptr, request);
      std::_Exit(done ? 0 : static_cast<int>(report(done.error())));
    }
    int status = 0;
    if (child < 0 || ::waitpid(child, &status, 0) < 0) return system_failure("run", "a forked replay", errno);
    const auto code = static_cast<unsigned char>(WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status));
    if (::write(STDIN_FILENO, &code, 1) != 1) return system_failure("write", "the socket on stdin", errno);
  }
  return {};
}

}  // namespace

void add_paused_replay(cli::Command parent, const Application& application) {
  auto data = std::make_shared<std::string>();
  cli::Command command = parent.add("paused-replay", "Answer the web console's requests", [data, &application] {
    const auto done = serve_paused_replay(application, *data);
    return done ? ExitCode::success : report(done.error());
  });
  command.data_directory(data.get(), "Data directory");
}

}  // namespace lockstep
