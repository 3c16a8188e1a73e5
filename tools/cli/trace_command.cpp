// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/trace_command.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <memory>

#include "journal/disk/posix_disk.hpp"
#include "replay/trace/perfetto_events.hpp"
#include "replay/trace/trace.hpp"
#include "runtime/executor/crash_handler.hpp"
#include "tools/cli/history_output.hpp"
#include "tools/cli/json_stream.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/cli/release_replay.hpp"

namespace lockstep {
namespace {

struct TraceCommand {
  const Application& application;
  TraceOptions options = {};
  std::string data = {};
  std::string perfetto = {};
  std::uint64_t max_changes = 20;
  ReleaseOptions releases = {};
  bool json = false;

  Result<TraceSummary> run_trace(const std::function<void(const CausalTree&)>& receive) {
    PosixDisk disk;
    const auto directory = LOCKSTEP_TRY(releases.open(disk, data));
    Progress progress("replaying", "messages", directory.last().seq);
    options.on_progress = [&](std::uint64_t seq) { progress.update(seq); };
    install_crash_handler();
    return trace(directory, application, options, [&](const CausalTree& tree) {
      if (perfetto.empty()) progress.finish();
      receive(tree);
    });
  }

  /// Returns a follow-up command to suggest after printing a trace: either debug a handler in gdb, or repeat the trace
  /// and include the timers that the handlers set.
  [[nodiscard]] std::string suggestion(const CausalTree& tree) const {
    bool sets_timer = false;
    for (const TracedInvocation& invocation : tree.invocations) {
      if (invocation.record.trap != TrapKind::none) return "replay gdb --at " + invocation.record.id.text();
      sets_timer = sets_timer || !invocation.record.timers_set.empty();
    }
    if (sets_timer && options.timer_firings == 0)
      return fmt::format("replay trace {} --follow-timers 10", tree.root().id.text());
    return "replay gdb --at " + tree.root().id.text();
  }

  Result<TraceSummary> print_trees() {
    std::string next;
    const TraceSummary summary = LOCKSTEP_TRY(run_trace([&](const CausalTree& tree) {
      fmt::print("{}\n", tree.text(max_changes));
      next = suggestion(tree);
    }));
    if (!summary.note.empty()) fmt::print("{}\n", summary.note);
    if (!next.empty()) fmt::print("next: {}\n", next_command(next, data));
    return summary;
  }

  Result<TraceSummary> export_trees() {
    const auto write_error = [&] {
      return fail(ErrorCode::io, fmt::format("cannot write {}: {}", perfetto, strerrordesc_np(errno)));
    };
    const std::unique_ptr<std::FILE, int (*)(std::FILE*)> file(std::fopen(perfetto.c_str(), "we"), std::fclose);
    if (file == nullptr) return write_error();
    JsonStream stream(file.get(), "traceEvents");
    PerfettoEvents events([&](const nlohmann::json& event) { stream.add(event); });
    auto summary = run_trace([&](const CausalTree& tree) { events.add(tree); });
    stream.finish({{"metadata", json_summary("lockstep.trace/1", summary)}});
    if (std::fflush(file.get()) != 0) return write_error();
    if (json) print_json_line(json_summary("lockstep.trace/1", summary));
    if (!json && summary && !summary->note.empty()) fmt::print("{}\n", summary->note);
    if (!json && summary)
      fmt::print("wrote {} to {}; open the file at https://ui.perfetto.dev\n",
                 pluralize(summary->invocations, "invocation"), perfetto);
    return summary;
  }

  Result<TraceSummary> print_json_trees() {
    JsonStream stream(stdout, "trees");
    auto summary = run_trace([&](const CausalTree& tree) { stream.add(tree); });
    stream.finish(json_summary("lockstep.trace/1", summary));
    return summary;
  }

  ExitCode run() {
    const auto batches = [this](const DataDirectory& directory) -> Result<ReleaseReplay::Batches> {
      const auto [first, last] = LOCKSTEP_TRY(traced_batches(directory, options));
      if (perfetto.empty() || directory.release_at(first).last_batch() >= last)
        return ReleaseReplay::Batches{first, last};
      return fail(ErrorCode::usage, fmt::format("--perfetto cannot span releases; split the range at seq {}",
                                                directory.release_at(first).end->position.seq));
    };
    if (const auto done = replay_releases(application, releases, {data, batches, json ? "lockstep.trace/1" : nullptr}))
      return *done;
    const auto summary = !perfetto.empty() ? export_trees() : json ? print_json_trees() : print_trees();
    return summary ? report_withheld(summary->verification, data, options.ignore_mismatch) : report(summary.error());
  }
};

}  // namespace

void add_trace(cli::Command replay, const Application& application) {
  auto own = std::make_shared<TraceCommand>(application);
  cli::Command command =
      replay.add("trace", "Show everything that a request or timer caused", [own] { return own->run(); });
  command
      .text("TARGET", &own->options.target, "Sequence number, timestamp, invocation ID, or a range A..B (B excluded)")
      .required();
  command.text("--data", &own->data, "Data directory").required();
  command.integer("--follow-timers", &own->options.timer_firings,
                  "Include this many firings of the timers that the request sets");
  command.text("--perfetto", &own->perfetto, "Write the trace to this file, for https://ui.perfetto.dev");
  command.integer("--max-invocations", &own->options.max_invocations, "Maximum invocations in each trace", 1)
      .show_default();
  command.integer("--max-changes", &own->max_changes, "Field changes to print for each invocation").show_default();
  command.flag("--ignore-mismatch", &own->options.ignore_mismatch,
               "Show results even if the replay fails the hash check");
  own->releases.add_to(command);
  command.json_flag(&own->json);
}

}  // namespace lockstep
