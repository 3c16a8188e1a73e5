// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>

#include "base/clock.hpp"
#include "base/host_limits.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "server/host/signals.hpp"
#include "test_kit/explore/explorer.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

using explore::Tally;

constexpr const char* explored_test_file = "test.cpp";
constexpr const char* explored_steps_file = "steps.txt";

/// What the runs of `explore` did with one handler.
struct ExploredHandler {
  std::string name;
  std::uint64_t successes = 0;
  std::vector<std::pair<std::string, std::uint64_t>> results = {};  ///< Replies and traps, with their counts.
  std::vector<std::string> missing_replies = {};
};

std::string reply_text(const char* name, bool is_refusal) {
  return name == nullptr ? "no reply" : fmt::format("{} {}", is_refusal ? "refusal" : "reply", name);
}

ExploredHandler explored_handler(const Application& application, const explore::Report& report, const ActorType& actor,
                                 const Handler& handler, Tally::Role role) {
  ExploredHandler explored{explore::handler_name(application, {actor.id, handler.message_type, role})};
  for (const auto& [key, count] : report.tallies) {
    if (key.actor_type != actor.id || key.message_type != handler.message_type || key.role != role) continue;
    const fbs::Object* const type = application.message_types().find(key.detail);
    const auto trap = static_cast<TrapKind>(key.detail);
    if (key.result == Tally::Result::committed) {
      explored.successes = count;
    } else if (key.result != Tally::Result::trapped) {
      const char* const name = key.result == Tally::Result::no_reply ? nullptr
                               : type != nullptr                     ? type->name.c_str()
                                                                     : "of an unknown type";
      explored.results.emplace_back(reply_text(name, key.result == Tally::Result::refusal), count);
    } else if (trap != TrapKind::refused || !handler.is_accepted()) {
      explored.results.emplace_back(fmt::format("trap {}", trap_name(trap)), count);
    }
  }
  for (const DeclaredReply& declared : handler.replies) {
    std::string text = reply_text(declared.message_name, declared.is_refusal);
    if (std::ranges::count(explored.results, text, [](const auto& result) { return result.first; }) == 0)
      explored.missing_replies.push_back(std::move(text));
  }
  return explored;
}

std::vector<ExploredHandler> explored_handlers(const Application& application, const explore::Report& report) {
  std::vector<ExploredHandler> all;
  for (const ActorType& actor : application.actors()) {
    if (actor.is_link()) continue;
    for (const Handler& handler : actor.handlers)
      all.push_back(explored_handler(application, report, actor, handler, Tally::Role::on));
    for (const CallType& call : actor.calls)
      for (const Tally::Role role : {Tally::Role::answered, Tally::Role::failed})
        all.push_back(explored_handler(application, report, actor, call.outcome, role));
  }
  return all;
}

class ExploreCommand {
 public:
  ExploreCommand(const Application& application, const Program& program) : application_(application) {
    options_.generate = program.generate;
    options_.processes = host_limits().cores;
  }

  void add_options(cli::Command command) {
    command.integer("--seconds", &seconds_, "Time limit of the search (default: 60, or none with --runs)", 1,
                    1U << 30U);
    command.integer("--runs", &options_.max_runs, "Stop after this many runs", 1);
    command.integer("--seed", &seed_, "Repeat an earlier search of the same executable (default: random)");
    command.integer("--jobs", &options_.processes,
                    "Number of processes (default: one per core); does not affect the result", 1, 64);
    command.text("--snapshot", &options_.snapshot,
                 "Start each run from this snapshot file, of this or the previous release");
    command
        .list("--skip", &skipped_, "Variations or checks to omit: limits, failed-calls, full-memory or lost-messages")
        .comma_separated()
        .check([](const std::string& name) {
          return name == "limits" || name == "failed-calls" || name == "full-memory" || name == "lost-messages"
                     ? std::string()
                     : "use limits, failed-calls, full-memory or lost-messages";
        });
    command.text("--out", &out_,
                 "Directory in which a failure is saved (default: explore); if given, also a run that passes");
    command.flag("--strict", &is_strict_, "Exit with 5 if a handler or a declared reply was not reached");
    command.json_flag(&json_);
    command.set_footer(
        "To guide the search by code coverage, compile the actors with -fsanitize-coverage=trace-pc,trace-cmp.\n"
        "Exit status: 0 no failure; 1 a failure was found; 2 usage error; 5 the search reached too little; 7 system "
        "error.");
  }

  Result<ExitCode> run() {
    options_.seed = seed_.value_or(generate_hash_secret()[0] % 100'000);
    options_.saves_passing_run = !out_.empty();
    if (out_.empty()) out_ = "explore";
    options_.directory = fmt::format("{}/{}", out_, options_.seed);
    options_.varies_limits = std::ranges::count(skipped_, "limits") == 0;
    options_.fails_calls = std::ranges::count(skipped_, "failed-calls") == 0;
    options_.fills_memory = std::ranges::count(skipped_, "full-memory") == 0;
    options_.reports_lost_messages = std::ranges::count(skipped_, "lost-messages") == 0;
    LOCKSTEP_TRY(prepare_directory());
    const auto searched = search();
    if (std::error_code ignored; !searched || !searched->failure)
      std::filesystem::remove(out_, ignored);  // Only if empty.
    const explore::Report report = LOCKSTEP_TRY(searched);
    if (report.failure) LOCKSTEP_TRY(save_test(report));
    if (has_passing_run(report)) LOCKSTEP_TRY(save_steps(report));
    const std::vector<ExploredHandler> handlers = explored_handlers(application_, report);
    const std::vector<std::string> gaps = gaps_of(report, handlers);
    const std::string incomplete_reason = why_incomplete(report, gaps);
    if (json_) {
      print_json(report, handlers, gaps, incomplete_reason);
    } else if (report.failure) {
      print_failure(report);
    } else {
      print_coverage(report, handlers, gaps, incomplete_reason);
    }
    return report.failure ? ExitCode::different : incomplete_reason.empty() ? ExitCode::success : ExitCode::incomplete;
  }

 private:
  /// An earlier run with the same seed may be replaced. Anything else at that path is not ours to delete.
  Result<void> prepare_directory() const {
    std::error_code error;
    std::filesystem::create_directories(out_, error);
    if (error || ::access(out_.c_str(), W_OK) != 0)
      return fail(ErrorCode::io, fmt::format("cannot write to the directory {}; choose another with --out", out_));
    const bool is_saved_run = std::filesystem::exists(test_path()) || std::filesystem::exists(steps_path());
    if (is_saved_run || !std::filesystem::exists(options_.directory)) return {};
    return fail(ErrorCode::usage, fmt::format("{} exists and is not a run that `explore` saved; remove it, or choose "
                                              "another directory with --out",
                                              options_.directory));
  }

  Result<explore::Report> search() {
    constexpr std::int64_t shrink_limit_ns = 60'000'000'000;
    const StopSignals signals;
    const std::uint64_t seconds = seconds_ != 0 ? seconds_ : options_.max_runs == UINT64_MAX ? 60 : 1U << 30U;
    const std::int64_t started_ns = SystemClock{}.steady_ns();
    std::int64_t deadline_ns = started_ns + static_cast<std::int64_t>(seconds) * 1'000'000'000;
    const bool shows_progress = ::isatty(STDERR_FILENO) == 1;
    bool was_shrinking = false;
    std::int64_t shown_ns = started_ns;
    options_.should_stop = [&](std::uint64_t runs, bool is_shrinking) {
      const std::int64_t now_ns = SystemClock{}.steady_ns();
      if (is_shrinking && !was_shrinking) {
        was_shrinking = true;
        deadline_ns = std::max(deadline_ns, now_ns + shrink_limit_ns);
      }
      if (shows_progress && now_ns - shown_ns > 200'000'000) {
        shown_ns = now_ns;
        fmt::print(stderr, "\r\x1b[K{} with seed {}: {} in {} s; Ctrl-C stops",
                   is_shrinking ? "shrinking a failure" : "exploring", options_.seed, pluralize(runs, "run"),
                   (now_ns - started_ns) / 1'000'000'000);
      }
      if (signals.wait(0)) deadline_ns = now_ns;
      return now_ns >= deadline_ns;
    };
    auto report = explore::explore(application_, options_);
    if (shows_progress) fmt::print(stderr, "\r\x1b[K");
    elapsed_s_ = static_cast<double>(SystemClock{}.steady_ns() - started_ns) / 1e9;
    return report;
  }

  [[nodiscard]] std::string test_path() const { return options_.directory + "/" + explored_test_file; }
  [[nodiscard]] std::string steps_path() const { return options_.directory + "/" + explored_steps_file; }
  [[nodiscard]] static bool has_passing_run(const explore::Report& report) {
    return !report.failure && !report.scenario.steps.empty();
  }

  Result<void> save_steps(const explore::Report& report) const {
    std::ofstream file(steps_path());
    file << join(describe(report.scenario, application_), "\n") << '\n' << std::flush;
    if (!file) return system_failure("write", steps_path(), errno);
    return {};
  }

  Result<void> save_test(const explore::Report& report) const {
    std::ofstream file(test_path());
    const std::string snapshot = options_.snapshot.empty() ? "" : std::filesystem::absolute(options_.snapshot).string();
    file << test_code(report.scenario, *report.failure, application_,
                      fmt::format("test_seed_{}_run_{}", options_.seed, report.runs), snapshot)
         << std::flush;
    if (!file) return system_failure("write", test_path(), errno);
    return {};
  }

  [[nodiscard]] std::vector<std::string> gaps_of(const explore::Report& report,
                                                 const std::vector<ExploredHandler>& handlers) const {
    std::vector<std::string> gaps;
    for (const ExploredHandler& handler : handlers) {
      if (handler.successes == 0)
        gaps.push_back(handler.name + (handler.results.empty() ? " never ran" : " never succeeded"));
      for (const std::string& reply : handler.missing_replies)
        if (handler.successes != 0) gaps.push_back(fmt::format("{} never gave {}", handler.name, reply));
    }
    if (report.abandoned_runs != 0)
      gaps.push_back(pluralize(report.abandoned_runs, "run") + " took too long and did not finish");
    return gaps;
  }

  /// Returns why a search without a failure does not count as a pass, or "".
  [[nodiscard]] std::string why_incomplete(const explore::Report& report, const std::vector<std::string>& gaps) const {
    const bool has_changed_state = std::ranges::any_of(report.tallies, [&](const auto& tally) {
      const Handler* const handler = application_.find(tally.first.actor_type, tally.first.message_type);
      return tally.first.result == Tally::Result::committed && (handler == nullptr || !handler->is_query());
    });
    if (!has_changed_state) return "no request succeeded";
    if (report.abandoned_runs > report.runs / 10) return "too many runs did not finish; an invariant may be too slow";
    if (has_invariants(application_) && report.invariants.empty()) return "no invariant was ever checked";
    return is_strict_ && !gaps.empty() ? "--strict requires that everything is reached" : "";
  }

  [[nodiscard]] std::string next_of(const explore::Report& report) const {
    const explore::Failure& failure = *report.failure;
    std::string next = "replay trace start..end";
    if (failure.kind == "nondeterminism") {
      next = "verify --matrix";
    } else if (failure.kind == "crash" || failure.kind == "hang" || failure.kind == "trap") {
      next = failure.invocation.empty() ? "state show" : "replay gdb --at " + failure.invocation;
    } else if (!failure.invocation.empty() &&
               !is_concurrent(report.scenario)) {  // One trace shows only half of a race.
      next = "replay trace " + (failure.seq != 0 ? std::to_string(failure.seq) : failure.invocation);
    }
    return next_command(next, options_.directory);
  }

  void print_failure(const explore::Report& report) const {
    fmt::print("{} after {} (seed {}); shrunk from {} to {}:\n", report.failure->title, pluralize(report.runs, "run"),
               options_.seed, pluralize(report.original_requests, "request"), report.scenario.requests());
    for (const std::string& line : describe(report.scenario, application_)) fmt::print("  {}\n", line);
    fmt::print("{}\n", report.failure->text);
    if (!explore::changed_limits(report.scenario.limits).empty())
      fmt::print("note: this run has other limits than the defaults; `--skip limits,full-memory` keeps the defaults\n");
    if (report.failure->kind == "lost_message")
      fmt::print(
          "note: a trap loses a message, and leaves a timer stuck; if that is intended, pass `--skip lost-messages`\n");
    if (report.failure->kind == "crash" && !report.failure->invocation.empty())
      fmt::print("note: to see what the handler printed before it crashed, run `{}`\n",
                 next_command("verify", options_.directory));
    if (!report.is_reproduced)
      fmt::print("note: the failure did not recur when the run was saved, so it depends on more than the input\n");
    fmt::print("a TestKit test to paste: {}\nnext: {}\n", test_path(), next_of(report));
  }

  void print_coverage(const explore::Report& report, const std::vector<ExploredHandler>& handlers,
                      const std::vector<std::string>& gaps, const std::string& incomplete_reason) const {
    const auto counted = [](const auto& each) {
      return fmt::format("{} {}", each.first, with_separators(each.second));
    };
    std::size_t width = 0;
    for (const ExploredHandler& handler : handlers) width = std::max(width, handler.name.size());
    fmt::print("{:{}}  {:>11}  results\n", "handler", width, "successes");
    for (const ExploredHandler& handler : handlers)
      fmt::print("{:{}}  {:>11}{}{}\n", handler.name, width, with_separators(handler.successes),
                 handler.results.empty() ? "" : "  ", join(handler.results, "; ", counted));
    for (const auto& [name, checks] : report.invariants)
      fmt::print("invariant \"{}\" held in {}\n", name, pluralize(checks, "check"));
    if (!report.variations.empty()) fmt::print("runs with: {}\n", join(report.variations, "; ", counted));
    if (!has_invariants(application_))
      fmt::print("note: the actors declare no invariants, so a wrong result goes unnoticed\n");
    if (!report.is_instrumented)
      fmt::print(
          "note: to guide the search by code coverage, compile the actors with "
          "-fsanitize-coverage=trace-pc,trace-cmp\n");
    for (const ExploredHandler& handler : handlers)
      if (handler.successes != 0 && handler.successes < 10)
        fmt::print("note: {} succeeded only {}\n", handler.name, pluralize(handler.successes, "time"));
    for (const std::string& gap : gaps) fmt::print("NOT REACHED: {}\n", gap);
    if (!gaps.empty()) fmt::print("to reach more, search for longer, or add a generator (lockstep/generator.hpp)\n");
    if (has_passing_run(report))
      fmt::print("saved a run of {} in {}\n", pluralize(report.scenario.requests(), "request"), options_.directory);
    fmt::print("{}no failure in {} with {} in {:.1f} s (seed {}){}\n",
               incomplete_reason.empty() ? "" : fmt::format("INCOMPLETE: {}; ", incomplete_reason),
               pluralize(report.runs, "run"), pluralize(report.requests, "request"), elapsed_s_, options_.seed,
               summary_of_gaps(handlers, gaps));
  }

  /// Returns the end of the last line.
  [[nodiscard]] static std::string summary_of_gaps(const std::vector<ExploredHandler>& handlers,
                                                   const std::vector<std::string>& gaps) {
    std::vector<std::string> unreached;
    for (const ExploredHandler& handler : handlers)
      if (handler.successes == 0) unreached.push_back(handler.name);
    if (gaps.size() > unreached.size())
      unreached.push_back(pluralize(gaps.size() - unreached.size(), unreached.empty() ? "outcome" : "other outcome"));
    return unreached.empty() ? "" : ", but it did not reach " + join(unreached, ", ");
  }

  void print_json(const explore::Report& report, const std::vector<ExploredHandler>& handlers,
                  const std::vector<std::string>& gaps, const std::string& incomplete_reason) const {
    nlohmann::json out{{"schema", "lockstep.explore/1"},
                       {"verdict", report.failure              ? "failed"
                                   : incomplete_reason.empty() ? "passed"
                                                               : "incomplete"},
                       {"seed", options_.seed},
                       {"runs", report.runs},
                       {"requests", report.requests},
                       {"seconds", elapsed_s_},
                       {"coverage_guided", report.is_instrumented},
                       {"invariants", report.invariants},
                       {"variations", report.variations},
                       {"not_reached", gaps}};
    for (const ExploredHandler& handler : handlers)
      out["handlers"].push_back({{"name", handler.name},
                                 {"successes", handler.successes},
                                 {"results", std::map(handler.results.begin(), handler.results.end())}});
    if (!report.failure && !incomplete_reason.empty()) out["reason"] = incomplete_reason;
    if (has_passing_run(report)) out["data"] = options_.directory;
    if (const auto& failure = report.failure)
      out["failure"] = {{"kind", failure->kind},
                        {"title", failure->title},
                        {"text", failure->text},
                        {"invocation", failure->invocation},
                        {"seq", failure->seq},
                        {"original_requests", report.original_requests},
                        {"requests", report.scenario.requests()},
                        {"steps", describe(report.scenario, application_)},
                        {"reproduced", report.is_reproduced},
                        {"data", options_.directory},
                        {"test", test_path()},
                        {"next", next_of(report)}};
    print_json_line(out);
  }

  const Application& application_;
  explore::Options options_;
  std::optional<std::uint64_t> seed_;
  std::uint64_t seconds_ = 0;
  std::vector<std::string> skipped_;
  std::string out_;
  bool is_strict_ = false;
  bool json_ = false;
  double elapsed_s_ = 0;
};

}  // namespace

void add_explore(cli::Command dev, const Application& application, const Program& program) {
  auto own = std::make_shared<ExploreCommand>(application, program);
  own->add_options(dev.add("explore", "Search for bugs with generated requests, schedules and faults",
                           [own] { return conclude(own->run()); }));
}

}  // namespace lockstep
