// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/matrix.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/text.hpp"
#include "journal/format/hash_log.hpp"

namespace lockstep {
namespace {

using MatrixVerdict = Verification::Verdict;

/// Returns a sink that drops differences which an earlier difference may have caused. After the first difference, it
/// keeps only client requests to actors that have not differed yet. It keeps at most one difference per handler.
DifferenceSink keep_findings(VariationResult& result) {
  return [&result, actors = std::set<std::string>(),
          handlers = std::set<std::string>()](InvocationDifference&& found) mutable {
    const bool had_equal_input = actors.insert(found.actor).second && found.handler.starts_with("request");
    if (!had_equal_input && !result.findings.empty() && result.variation.name != "calls") return;
    if (handlers.insert(found.actor.substr(0, found.actor.rfind('/') + 1) + found.handler).second)
      result.findings.push_back(std::move(found));
  };
}

DifferenceSink describe_findings(VariationResult& result) {
  return [&result](InvocationDifference&& found) {
    for (InvocationDifference& finding : result.findings)
      if (finding.id == found.id && finding.ran == found.ran) finding = found;
  };
}

void set_verdict(VariationResult& result, const ComparedReplay& replay) {
  const Result<StreamEnd>& end = replay.end;
  result.reason = end ? end->shortfall : end.error().message;
  if (!result.findings.empty() || (!end && end.error().code == ErrorCode::diverged)) {
    result.verdict = MatrixVerdict::diverged;
  } else if (end && !replay.same_hashes && result.variation.name != "calls") {
    result.verdict = MatrixVerdict::diverged;
    result.reason = "the final hashes differ, but all handler calls matched; use --checked to find an untracked write";
    if (end->root.contains('+')) result.reason += ", or give each hosted class a checksum() that covers its results";
  } else if (result.reason.empty()) {
    result.verdict = MatrixVerdict::equal;
  }
}

/// Removes from the later results the handlers that the replay `name` has already reported. For example, a handler
/// whose result changes when the replay is merely repeated can differ in every other replay too. Reporting it there
/// would suggest a wrong cause.
void omit_findings_of(std::string_view name, std::span<VariationResult> results) {
  const auto source = std::ranges::find(results, name, [](const auto& result) { return result.variation.name; });
  if (source == results.end()) return;
  const auto is_known = [&](const InvocationDifference& finding) {
    return std::ranges::any_of(source->findings, [&](const InvocationDifference& known) {
      return known.actor == finding.actor && known.handler == finding.handler;
    });
  };
  for (VariationResult& result : std::span(source + 1, results.end()))
    if (std::erase_if(result.findings, is_known) != 0) result.same_as = name;
}

bool has_intact_hash_log(const DataDirectory& directory) {
  const auto content = read_hash_log(directory.disk(), directory.path());
  return content && content->torn_bytes == 0;
}

VariationResult compare_with_node(const DataDirectory& directory, const BaselineReplay& baseline) {
  const Verification& node = baseline.end.verification;
  VariationResult result{{"node", "the hashes that the node recorded", ""}, node.verdict, node.reason};
  if (baseline.end.root.empty())
    result.reason = "the baseline replay stopped early, because all the other replays had failed";
  // A running node has no hash for its newest batches yet. Still report `equal` if the replay matched every hash that
  // the node did record. At least one of those hashes must be newer than the snapshot that the replay started from.
  if (node.verdict == MatrixVerdict::incomplete && node.equal_up_to_batch > baseline.from.batch &&
      node.equal_up_to_batch >= directory.last_hashed_batch() && has_intact_hash_log(directory)) {
    result.verdict = MatrixVerdict::equal;
    result.reason = fmt::format("compared up to batch {}: {}", node.equal_up_to_batch, node.reason);
  }
  return result;
}

Result<std::vector<VariationResult>> select_variations(const MatrixOptions& options) {
  std::vector<VariationResult> selected;
  for (const Variation& variation : variations) {
    if (std::ranges::count(options.skipped, variation.name) == 0 &&
        (variation.name != "executors" || !options.has_one_executor) &&
        (variation.name != "rebuild" || options.has_hosted_objects) &&
        (variation.name != "build" || !options.other_build.empty()))
      selected.push_back({variation});
  }
  for (const std::string& name : options.skipped)
    if (std::ranges::count(variations, name, &Variation::name) == 0)
      return fail(ErrorCode::usage, fmt::format("--skip: unknown replay '{}'; the replays are {}", name,
                                                join(variations, ", ", &Variation::name)));
  if (selected.empty())
    return fail(ErrorCode::usage, "nothing to verify: --skip omits every replay; keep at least one");
  return selected;
}

/// Chooses the batches after which the "restore" replay restarts from a snapshot. Spaces them evenly by batch index and
/// also by sequence number, because most batches may contain no request and only fire timers.
Result<std::set<std::uint64_t>> choose_restore_batches(const DataDirectory& directory, const StreamSettings& range) {
  constexpr std::uint64_t parts = 5;
  const Position first = LOCKSTEP_TRY(directory.after_batch(range.from_batch));
  const Position last = LOCKSTEP_TRY(directory.after_batch(range.last_batch));
  std::set<std::uint64_t> batches;
  for (std::uint64_t i = 1; i < parts; ++i) {
    const Position by_seq = LOCKSTEP_TRY(directory.at_seq(first.seq + (last.seq - first.seq) * i / parts));
    batches.insert({by_seq.batch, first.batch + (last.batch - first.batch) * i / parts});
  }
  // Handlers must run before and after a restart. None runs in the genesis batch, in the first no-op, or in the
  // checkpoint that ends the journal of a stopped node.
  std::erase_if(batches,
                [&](std::uint64_t batch) { return batch <= 2 || batch <= first.batch || batch + 1 >= last.batch; });
  return batches;
}

ComparedReplay replay_for(const VariationResult& result, const MatrixOptions& options, DifferenceSink sink) {
  const std::string name(result.variation.name);
  return {name == "build" ? options.other_build : this_program, name, std::move(sink)};
}

/// Runs `replays` in parallel, `options.jobs` at a time. Each group is compared with its own run of the baseline, a
/// replay under normal conditions.
Result<BaselineReplay> run_in_groups(const DataDirectory& directory, const StreamSettings& settings,
                                     std::span<ComparedReplay> replays, const MatrixOptions& options) {
  BaselineReplay baseline;
  for (std::size_t done = 0; done < replays.size(); done += options.jobs) {
    const auto group = replays.subspan(done, std::min<std::size_t>(options.jobs, replays.size() - done));
    const auto progress = [&](double fraction) {
      const double finished = static_cast<double>(done) + fraction * static_cast<double>(group.size());
      if (options.progress) options.progress(finished / static_cast<double>(replays.size()));
    };
    auto next = LOCKSTEP_TRY(compare_replays(directory, settings, group, progress));
    if (done == 0 || !next.end.root.empty()) baseline = std::move(next);
  }
  return baseline;
}

/// Replays again to add the differing fields and values to the findings, because the first replay compares only
/// digests. A difference that does not recur is reported without these details.
void add_details(const DataDirectory& directory, StreamSettings settings, std::span<VariationResult> results,
                 const MatrixOptions& options) {
  std::vector<ComparedReplay> replays;
  for (VariationResult& result : results) {
    if (result.findings.empty() || result.variation.name == "calls") continue;
    for (const InvocationDifference& finding : result.findings) settings.described_batches.insert(finding.id.batch);
    replays.push_back(replay_for(result, options, describe_findings(result)));
  }
  if (replays.empty()) return;
  settings.last_batch = *settings.described_batches.rbegin();
  static_cast<void>(run_in_groups(directory, settings, replays, options));
}

}  // namespace

MatrixVerdict MatrixReport::verdict() const {
  for (const MatrixVerdict worst : {MatrixVerdict::diverged, MatrixVerdict::incomplete})
    if (std::ranges::count(results, worst, &VariationResult::verdict) != 0) return worst;
  return baseline.end.verification.left_out.empty() ? MatrixVerdict::equal : MatrixVerdict::incomplete;
}

void to_json(nlohmann::json& out, const MatrixReport& report) {
  out = {{"schema", "lockstep.matrix/1"},
         {"verdict", verdict_name(report.verdict())},
         {"from", report.baseline.from},
         {"to", report.baseline.to},
         {"invocations", report.baseline.invocations}};
  const Verification& verification = report.baseline.end.verification;
  if (!verification.breaks.empty()) out["breaks"] = verification.breaks;
  if (!verification.left_out.empty()) out["left_out"] = verification.left_out;

  for (const VariationResult& result : report.results)
    out["variations"].push_back({{"name", result.variation.name},
                                 {"change", result.variation.change},
                                 {"verdict", verdict_name(result.verdict)},
                                 {"reason", result.reason},
                                 {"findings", result.findings},
                                 {"same_as", result.same_as}});
}

Result<MatrixReport> verify_matrix(const DataDirectory& directory, const MatrixOptions& options) {
  auto results = LOCKSTEP_TRY(select_variations(options));
  auto settings = LOCKSTEP_TRY(settings_for_range(directory, options.from, options.to));
  settings.restore_batches = LOCKSTEP_TRY(choose_restore_batches(directory, settings));
  std::vector<ComparedReplay> replays;
  for (VariationResult& result : results) replays.push_back(replay_for(result, options, keep_findings(result)));
  const auto baseline = LOCKSTEP_TRY(run_in_groups(directory, settings, replays, options));
  for (std::size_t i = 0; i < results.size(); ++i) set_verdict(results[i], replays[i]);
  omit_findings_of("repeat", results);
  omit_findings_of("addresses", results);
  add_details(directory, settings, results, options);
  results.insert(results.begin(), compare_with_node(directory, baseline));
  return MatrixReport{baseline, std::move(results)};
}

}  // namespace lockstep
