// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/shadow_command.hpp"

#include <fmt/format.h>

#include <cstdlib>
#include <nlohmann/json.hpp>
#include <utility>

#include "backup/fetch.hpp"
#include "backup/shadow.hpp"
#include "base/clock.hpp"
#include "base/log.hpp"
#include "base/temporary_directory.hpp"
#include "base/text.hpp"
#include "replay/checks/delivery_file.hpp"
#include "server/admin/admin_client.hpp"
#include "server/host/signals.hpp"
#include "tools/cli/member_discovery.hpp"
#include "tools/cli/monitoring_server.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

class ShadowProcess final : public ShadowReplay {
 public:
  static Result<std::unique_ptr<ShadowReplay>> start(const std::string& program, const StreamSettings& settings) {
    auto replay = std::make_unique<ShadowProcess>();
    LOCKSTEP_TRY(replay->process_.start(program, settings));
    return replay;
  }

  void send(const BatchView& batch) override { process_.send(batch); }
  Result<std::optional<StreamedBatch>> poll() override { return process_.poll(); }

 private:
  ReplayProcess process_;
};

/// Prints each finding at once, as text or as a line of JSON.
class ShadowPrinter final : public ShadowListener {
 public:
  explicit ShadowPrinter(const ShadowOptions& options) : options_(options) {}

  void on_invocation(const InvocationDifference& difference) override {
    print("difference", difference, difference.text("this build", "other build"));
  }
  void on_batch(const char* kind, std::uint64_t batch, const std::string& reason) override {
    print(kind, {{"batch", batch}, {"reason", reason}}, fmt::format("batch {}: {}", batch, reason));
  }
  void on_omitted(std::uint64_t invocations) override {
    print("omitted", {{"invocations", invocations}},
          fmt::format("and {} more; raise --limit to list them", with_separators(invocations)));
  }

  /// Prints the summary of a shadow that has ended, and its error. Returns the exit code.
  [[nodiscard]] ExitCode summarize(const ShadowStatus& status, const Result<void>& outcome) const {
    const char* const verdict = status.differences != 0 ? "diverged" : outcome ? "equal" : "incomplete";
    nlohmann::json summary{{"verdict", verdict},
                           {"invocations", status.invocations},
                           {"differences", status.differences},
                           {"differing_results", status.results},
                           {"uncompared_batches", status.uncompared_batches},
                           {"verified_batch", status.verified_batch}};
    if (status.first) summary["from"] = *status.first;
    if (status.first) summary["to"] = status.last;
    if (status.next_release) summary["upgraded_to"] = *status.next_release;
    if (!outcome) summary["error"] = with_backup_locations(outcome.error().message);
    if (options_.json || status.first) print("summary", std::move(summary), summary_text(status, outcome));
    const ExitCode code = conclude(outcome);
    return status.differences != 0 ? ExitCode::different : code;
  }

 private:
  [[nodiscard]] std::string summary_text(const ShadowStatus& status, const Result<void>& outcome) const {
    std::string text;
    if (status.next_release) text += fmt::format("the cluster has upgraded to release {}\n", *status.next_release);
    text += fmt::format("compared {} from seq {} to {}: ", pluralize(status.invocations, "invocation"),
                        status.first.value_or(Position{}).seq + 1, status.last.text());
    if (status.differences != 0)
      text += pluralize(status.differences, "difference");
    else if (!outcome)
      text += "INCOMPLETE";
    else
      text += fmt::format("both builds give the same {}", options_.diff.only_replies ? "replies" : "results");
    for (const auto& [kind, count] : status.results)
      text += fmt::format("\n  {:7} {}", kind, pluralize(count, "difference"));
    if (status.verified_batch == 0)
      text += "\nnote: no checkpoint has confirmed that this build gives the cluster's results";
    return text;
  }

  void print(const char* event, nlohmann::json members, const std::string& text) const {
    members["schema"] = "lockstep.shadow/1";
    members["event"] = event;
    options_.json ? print_json_line(members) : fmt::print("{}\n", text);
    std::fflush(stdout);
  }

  const ShadowOptions& options_;
};

std::vector<Sample> shadow_samples(const ShadowStatus& status, std::int64_t now_ns) {
  using enum Sample::Kind;
  std::vector<Sample> all;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, auto value) {
    all.push_back({kind, name, help, static_cast<double>(value), {}});
  };
  add(gauge, "lockstep_shadow_comparing", "1 if both builds run and the source can be read.", status.problem.empty());
  add(gauge, "lockstep_shadow_lag_seconds", "Time since the source had nothing that the shadow has not yet handled.",
      static_cast<double>(now_ns - status.current_at_ns) / 1e9);
  add(gauge, "lockstep_shadow_seq", "Sequence number that the shadow has reached.", status.last.seq);
  add(counter, "lockstep_shadow_invocations_total", "Invocations compared.", status.invocations);
  add(counter, "lockstep_shadow_uncompared_batches_total", "Batches that the shadow passed without comparing them.",
      status.uncompared_batches);
  add(counter, "lockstep_shadow_differences_total",
      "Invocations that differ between the builds, crashes of the other build, and hashes that differ on their own.",
      status.differences);
  for (const auto& [kind, count] : status.results) {
    add(counter, "lockstep_shadow_differing_results_total", "Results that differ between the builds, by kind.", count);
    all.back().labels = {{"kind", kind}};
  }
  return all;
}

Result<void> check_shadow_options(const ShadowOptions& options) {
  if (options.diff.from != BuildDiffOptions{}.from || options.diff.to != BuildDiffOptions{}.to)
    return fail(ErrorCode::usage, "--follow starts at the newest snapshot and has no end; remove --from and --to");
  if (!options.admins.empty() && !options.backup.empty())
    return fail(ErrorCode::usage, "--follow needs either --admin with the members' addresses, or --data with a backup");
  if (!options.backup.empty() && !Backup::is_at(options.backup))
    return fail(ErrorCode::usage, fmt::format("{} is not a backup; to follow a running node, pass its admin address "
                                              "with --admin instead of --data",
                                              options.backup));
  return {};
}

}  // namespace

Result<ExitCode> run_shadow(ShadowOptions options) {
  LOCKSTEP_TRY(check_shadow_options(options));
  std::vector<AdminAddress> members;
  if (options.backup.empty()) members = LOCKSTEP_TRY(find_members(options.admins, SilentMembers::keep));
  options.admins = address_texts(members);

  const StopSignals signals;  // The replays inherit the mask, so that Ctrl-C does not end them before the comparison.
  const auto scratch = LOCKSTEP_TRY(TemporaryDirectory::create("lockstep-shadow"));
  const std::string data = scratch.path() + "/data";
  register_backup_copy(options.admins.empty() ? options.backup : join(options.admins, ","), data);

  SystemClock clock;
  const int timeout_ms = default_timeout_ms(5000);
  const auto get = [&](std::size_t member, const std::string& path) {
    return admin_get(members[member], path, timeout_ms);
  };
  const auto store = options.admins.empty() ? BackupStore::at(options.backup) : nullptr;
  const auto feed = store != nullptr ? HistoryFeed::of_backup(*store, scratch.path() + "/objects")
                                     : HistoryFeed::of_members(clock, options.admins, get);
  Descriptor deliveries;
  const auto start_replay = [&](ShadowReplay::Build build,
                                std::uint64_t batch) -> Result<std::unique_ptr<ShadowReplay>> {
    const bool is_other = build == ShadowReplay::Build::other;
    if (!is_other) deliveries = LOCKSTEP_TRY(DeliveryFile::create());  // The baseline starts first.
    return ShadowProcess::start(is_other ? options.diff.other_build : this_program,
                                {.data = data,
                                 .variation = is_other ? "build" : "repeat",
                                 .from_batch = batch,
                                 .last_batch = StreamSettings::endless,
                                 .describe_all = true,
                                 .delivery_file = deliveries.get()});
  };
  ShadowPolicy policy{.limit = options.diff.limit,
                      .only_replies = options.diff.only_replies,
                      .stop_timeout_ns = std::int64_t{timeout_ms} * 1'000'000};
  if (BackupStore::is_remote(options.backup)) policy.period_ns *= 4;  // Each listing starts rclone, and may cost money.
  ShadowPrinter printer(options);
  Shadow shadow({.clock = clock, .feed = *feed, .listener = printer, .start_replay = start_replay, .data = data},
                policy);
  MonitoringServer monitoring;
  const auto publish_status = [&] {
    const auto samples = [&clock, status = shadow.status()] { return shadow_samples(status, clock.steady_ns()); };
    monitoring.publish({samples, shadow.status().problem});
  };
  publish_status();
  if (!options.monitoring.empty()) LOCKSTEP_TRY(monitoring.listen(options.monitoring, "shadow"));

  while (!shadow.outcome()) {
    const bool has_moved = shadow.poll();
    publish_status();
    if (signals.wait(has_moved ? 0 : 3)) shadow.stop();
  }
  const ExitCode code = printer.summarize(shadow.status(), *shadow.outcome());
  // The shadow's destructor waits for its job, but a transfer may take minutes. Ending it loses nothing.
  return exit_within_a_second(code);
}

}  // namespace lockstep
