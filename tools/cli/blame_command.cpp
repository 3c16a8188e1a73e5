// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/blame_command.hpp"

#include <fmt/format.h>

#include <deque>
#include <memory>

#include "journal/disk/posix_disk.hpp"
#include "replay/trace/blame.hpp"
#include "runtime/executor/crash_handler.hpp"
#include "tools/cli/history_output.hpp"
#include "tools/cli/json_stream.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/cli/release_replay.hpp"

namespace lockstep {
namespace {

struct BlameCommand {
  const Application& application;
  std::string path = {};
  std::string data = {};
  std::string from = "start";
  std::string to = "end";
  std::uint64_t max_changes = 20;
  std::uint64_t last = 0;  ///< Number of newest invocations to list; 0 lists all.
  bool ignore_mismatch = false;
  ReleaseOptions releases = {};
  bool json = false;

  Result<BlameSummary> run_blame(const std::function<void(const BlameEntry&)>& receive) const {
    PosixDisk disk;
    const auto directory = LOCKSTEP_TRY(releases.open(disk, data));
    BlameOptions options;
    options.path = LOCKSTEP_TRY(parse_actor_path(directory.manifest(), path));
    options.from = LOCKSTEP_TRY(directory.resolve_before(from));
    options.to = LOCKSTEP_TRY(directory.resolve(to));
    options.ignore_mismatch = ignore_mismatch;
    Progress progress("replaying", "messages", options.to->seq);
    options.on_progress = [&](std::uint64_t seq) { progress.update(seq); };
    install_crash_handler();
    std::deque<BlameEntry> newest;
    auto summary = blame(directory, application, options, [&](const BlameEntry& entry) {
      if (last == 0) {
        progress.finish();
        return receive(entry);
      }
      if (newest.size() == last) newest.pop_front();
      newest.push_back(entry);
    });
    progress.finish();
    for (const BlameEntry& entry : newest) receive(entry);
    return summary;
  }

  Result<BlameSummary> print_entries() const {
    std::string next;
    const BlameSummary summary = LOCKSTEP_TRY(run_blame([&](const BlameEntry& entry) {
      fmt::print("{}\n", entry.text(max_changes));
      const auto& request = entry.invocation.request;
      next = "replay trace " +
             (request ? std::to_string(request->seq) : entry.cause.firing.value_or(entry.invocation.id).text());
    }));
    if (summary.verification.verdict == Verification::Verdict::diverged && !ignore_mismatch) return summary;
    if (summary.follows_migration)
      fmt::print("after the migration at seq {}, the value {}\n", summary.from.seq,
                 summary.first_value ? "was " + *summary.first_value : "did not exist");
    const char* const absent =
        summary.actor_existed ? "the value does not exist at the end" : "the actor does not exist in this range";
    fmt::print("{} from seq {} to seq {}; {}\n", pluralize(summary.entries, "change"),
               std::min(summary.from.seq + 1, summary.to.seq), summary.to.seq,
               summary.value ? "the last value is " + *summary.value : absent);
    if (next.empty()) next = fmt::format("state show --at {}", summary.to.seq);
    fmt::print("next: {}\n", next_command(next + releases.argument(), data));
    return summary;
  }

  Result<BlameSummary> print_json_entries() const {
    JsonStream stream(stdout, "invocations");
    auto summary = run_blame([&](const BlameEntry& entry) { stream.add(entry); });
    stream.finish(json_summary("lockstep.blame/1", summary));
    return summary;
  }

  [[nodiscard]] ReleaseReplay across_releases() const {
    const auto batches = [this](const DataDirectory& directory) -> Result<ReleaseReplay::Batches> {
      const Position after = LOCKSTEP_TRY(directory.resolve_before(from));
      const Position through = LOCKSTEP_TRY(directory.resolve(to));
      return ReleaseReplay::Batches{after.completed_batch() + 1, through.batch};
    };
    const auto has_value = [this](const Manifest& manifest) -> Result<void> {
      LOCKSTEP_TRY(parse_actor_path(manifest, path));
      return {};
    };
    return {data, batches, json ? "lockstep.blame/1" : nullptr, false, has_value};
  }

  [[nodiscard]] ExitCode run() const {
    if (const auto done = replay_releases(application, releases, across_releases())) return *done;
    const auto summary = json ? print_json_entries() : print_entries();
    return summary ? report_withheld(summary->verification, data, ignore_mismatch) : report(summary.error());
  }
};

}  // namespace

void add_blame(cli::Command replay, const Application& application) {
  auto own = std::make_shared<BlameCommand>(application);
  cli::Command command = replay.add("blame", "List the invocations that changed a value", [own] { return own->run(); });
  command.text("PATH", &own->path, "An actor or a value in it, such as 'bank.Branch/3.accounts[19]'").required();
  command.text("--data", &own->data, "Data directory").required();
  command.text("--from", &own->from, "First sequence number or timestamp to include").show_default();
  command.text("--to", &own->to, "Last sequence number or timestamp to include").show_default();
  command.integer("--last", &own->last, "List only the newest N invocations", 1, 100'000);
  command.integer("--max-changes", &own->max_changes, "Field changes to print for each invocation").show_default();
  command.flag("--ignore-mismatch", &own->ignore_mismatch, "Show results even if the replay fails the hash check");
  own->releases.add_to(command);
  command.json_flag(&own->json);
}

}  // namespace lockstep
