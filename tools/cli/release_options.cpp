// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/release_options.hpp"

#include <fmt/format.h>

#include <memory>

#include "base/text.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {

void add_release_options(cli::Command command, ReleaseOptions& options) {
  command.text("--releases", &options.releases,
               "Directory with an executable NAME-N for each release N in the journal");
  command.integer("--part", &options.part, "The release that a child process runs", 1, UINT32_MAX).hidden();
  command.text("--part-states", &options.states, "The temporary directory of a child process").hidden();
}

std::string releases_argument(const ReleaseOptions& options) {
  return options.releases.empty() ? "" : " --releases " + shell_word(options.releases);
}

std::optional<ExitCode> replay_releases(const Application& application, const ReleaseOptions& options,
                                        const ReleaseReplay& replay) {
  const ReleaseReport printer{.heading = [](const std::string& line) { fmt::print("{}\n", line); },
                              .note = [](const std::string& text) { fmt::print(stderr, "note: {}\n", text); }};
  const auto result = run_releases(application, options, replay, printer);
  if (result && !*result) return std::nullopt;
  if (result) {
    if (replay.json_schema != nullptr) print_json_line((*result)->json);
    return (*result)->code;
  }
  if (replay.json_schema != nullptr)
    print_json_line({{"schema", replay.json_schema},
                     {"verdict", result.error().code == ErrorCode::diverged ? "diverged" : "failed"},
                     {"error", result.error().message}});
  return report(result.error());
}

void add_replay_boundary(cli::Command replay, const Application& application) {
  struct Options : ReleaseOptions {
    std::string which;
    std::string to;
    std::string data;
  };
  auto own = std::make_shared<Options>();
  cli::Command command =
      replay.hidden().add("boundary", "Save the first or last state of a release", [own, &application] {
        if (own->states.empty()) return report({ErrorCode::usage, "--part-states is required"});
        const auto save_boundary = own->which == "first" ? save_first_state : save_last_state;
        const auto saved = own->to.empty() ? save_boundary(application, *own, own->data)
                                           : save_state_at(application, *own, own->data, own->to);
        return saved ? ExitCode::success : report(saved.error());
      });
  command.choice("STATE", &own->which, "The state to save", {"first", "last"}).required();
  command.text("--data", &own->data, "Data directory").required();
  command.text("--to", &own->to, "Save the state at this journal position instead of the first or last state");
  add_release_options(command, *own);
}

void add_replay_timer_origin(cli::Command replay, const Application& application) {
  struct Options : ReleaseOptions {
    std::string data;
    Address actor;
    std::uint64_t timer = 0;
  };
  auto own = std::make_shared<Options>();
  cli::Command command =
      replay.hidden().add("timer-origin", "Find what set a timer that a release left pending", [own, &application] {
        const auto found = report_timer_origin(application, *own, own->data, {own->actor, TimerId{own->timer}});
        if (!found) return report(found.error());
        print_json_line(*found);
        return ExitCode::success;
      });
  command.integer("TYPE", &own->actor.type, "The ID of the actor's type", 0, UINT32_MAX).required();
  command.integer("KEY", &own->actor.key, "The actor's key, or its hash").required();
  command.integer("TIMER", &own->timer, "The timer's ID").required();
  command.text(
      "--string-key", [own](const std::string& key) { own->actor.string_key = StringKey::of(key); },
      "The actor's string key");
  command.text("--data", &own->data, "Data directory").required();
  add_release_options(command, *own);
}

}  // namespace lockstep
