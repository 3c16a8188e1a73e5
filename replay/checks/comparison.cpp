// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/comparison.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "journal/repair/skips.hpp"
#include "replay/checks/delivery_file.hpp"

namespace lockstep {
namespace {

/// Returns true if `result` is a GroupLink's receipt, and the other replay has no receipt or one for fewer entries.
bool is_reduced_receipt(const DifferingResult& result) {
  static constexpr std::string_view type = "lockstep.link.Receipt ";
  if (result.kind != "reply" || !result.baseline || !result.baseline->starts_with(type)) return false;
  if (!result.other || !result.other->starts_with(type)) return true;
  const auto received = [](const std::string& reply, const char* stream) {
    nlohmann::json receipt = parse_json(reply.substr(type.size()));
    return receipt.is_object() && receipt[stream].is_object() ? receipt[stream]["number"] : nlohmann::json();
  };
  return received(*result.other, "calls") < received(*result.baseline, "calls") ||
         received(*result.other, "outcomes") < received(*result.baseline, "outcomes");
}

/// Reports an invocation if it differs. One of the two sides may be null.
Result<void> compare_invocation(const StreamedInvocation* baseline, const StreamedInvocation* other,
                                const DifferenceSink& sink) {
  using enum InvocationDifference::Ran;
  const auto ran = baseline == nullptr ? only_other : other == nullptr ? only_baseline : both;
  const bool same_digest = ran == both && baseline->digest == other->digest;
  if (same_digest && baseline->results == other->results && !baseline->results.contains(unknown_result)) return {};
  auto results = LOCKSTEP_TRY(
      compare_results(baseline != nullptr ? baseline->results : "", other != nullptr ? other->results : ""));
  if (same_digest && results.empty()) return {};
  // The text shows only the first results.
  std::vector<DifferingResult> additions;
  std::ranges::copy_if(results, std::back_inserter(additions), &DifferingResult::only_adds_fields);
  std::erase_if(results, std::mem_fn(&DifferingResult::only_adds_fields));
  std::ranges::move(additions, std::back_inserter(results));
  if (std::ranges::any_of(results, is_reduced_receipt)) {
    const char* const loss = "drops all or part of it, so later results lack calls and outcomes from that group";
    results.insert(results.begin(), DifferingResult{"link", "", "accepts the delivery", loss, {"~"}});
  }
  const StreamedInvocation& line = baseline != nullptr ? *baseline : *other;
  sink({InvocationId::parse(line.id).value_or(InvocationId{}), std::string(line.actor), std::string(line.handler),
        parse_decimal<std::uint64_t>(line.seq).value_or(0), ran, std::string(line.message), std::move(results)});
  return {};
}

/// Compares the batches of `process` with the baseline replay, up to and including the baseline's current batch. `body`
/// holds the baseline's invocations for that batch.
Result<void> compare_up_to(const ReplayProcess& baseline, std::string_view body, ReplayProcess& process,
                           const ComparedReplay& other, std::chrono::seconds patience) {
  while (process.batch() < baseline.batch()) {
    LOCKSTEP_TRY(compare_batches("", process.take_body(), other.sink));
    LOCKSTEP_TRY(process.advance(patience));
    if (process.start_batch() != baseline.start_batch())
      return fail(ErrorCode::incomplete, "the node removed a snapshot during the comparison; repeat the command");
  }
  return compare_batches(other.variation != "calls" ? body : "",
                         process.batch() == baseline.batch() ? process.take_body() : "", other.sink);
}

/// Returns a path or a target without its keys: `accounts[19].cents` becomes `accounts.cents`.
std::string name_without_keys(std::string_view name) {
  std::string general(name.substr(0, name.find_first_of("/[")));
  const bool is_path = name.substr(general.size()).starts_with('[');
  if (is_path) general += name.substr(name.rfind(']') + 1);
  return general;
}

}  // namespace

std::string InvocationDifference::heading() const {
  return fmt::format("{} {} {}{}{}{}", id.text(), actor, handler, message.empty() ? "" : " ", message,
                     seq != 0 ? fmt::format(", seq {}", seq) : "");
}

std::string InvocationDifference::text(std::string_view ours, std::string_view theirs) const {
  constexpr std::size_t max_results = 12;
  std::string lines = heading();
  if (ran != Ran::both) lines += fmt::format("\n  runs only in: {}", ran == Ran::only_baseline ? ours : theirs);
  const std::size_t shown = std::min(results.size(), max_results);
  const std::size_t width = std::max(ours.size(), theirs.size());
  for (const auto& [kind, name, baseline, other, parts] : std::span(results).first(shown)) {
    const char* const missing = kind == "field" ? "(not changed)" : "(none)";
    lines += fmt::format("\n  {}{}{}", kind, name.empty() ? "" : " ", name);
    lines += fmt::format("\n    {:{}}  {}\n    {:{}}  {}", ours, width, baseline.value_or(missing), theirs, width,
                         other.value_or(missing));
  }
  if (shown < results.size()) lines += fmt::format("\n  and {} more; --json lists all", results.size() - shown);
  return lines;
}

void InvocationDifference::keep_only_replies() {
  std::erase_if(results, [](const DifferingResult& result) {
    return result.kind != "reply" && result.kind != "refuse" && result.kind != "trap" && result.kind != "link";
  });
}

bool DifferenceSelector::select(const InvocationDifference& difference) {
  constexpr std::size_t max_parts = 10'000;  // The other build chooses the names.
  const std::size_t known_parts = listed_parts_.size();
  if (known_parts < max_parts) {
    const std::string handler = name_without_keys(difference.actor) + ' ' + difference.handler;
    listed_parts_.insert(handler);
    for (const DifferingResult& result : difference.results)
      for (const std::string& part : result.parts)
        listed_parts_.insert(fmt::format("{} {} {} {}", handler, result.kind, name_without_keys(result.name), part));
  }
  const bool only_adds =
      !difference.results.empty() && std::ranges::all_of(difference.results, &DifferingResult::only_adds_fields);
  std::uint64_t& listed = only_adds ? additions_ : changes_;
  if (listed >= limit_ && listed_parts_.size() == known_parts) return false;
  listed += 1;
  return true;
}

void DifferenceSelector::renew_limit() {
  additions_ = 0;
  changes_ = 0;
}

void to_json(nlohmann::json& out, const InvocationDifference& difference) {
  constexpr std::array sides{"both", "baseline", "other"};
  out = {{"invocation", difference.id.text()},
         {"actor", difference.actor},
         {"handler", difference.handler},
         {"ran_in", sides[static_cast<std::size_t>(difference.ran)]},
         {"results", nlohmann::json::array()}};
  if (difference.seq != 0) out["seq"] = difference.seq;
  if (const auto message = parse_json(difference.message); !message.is_discarded()) out["message"] = message;
  const auto or_null = [](const std::optional<std::string>& text) {
    return text ? nlohmann::json(*text) : nlohmann::json();
  };
  for (const auto& [kind, name, baseline, other, parts] : difference.results)
    out["results"].push_back(
        {{"kind", kind}, {"name", name}, {"baseline", or_null(baseline)}, {"other", or_null(other)}});
}

Result<void> compare_batches(std::string_view baseline, std::string_view other, const DifferenceSink& sink) {
  if (baseline == other && !baseline.contains(unknown_result)) return {};
  const auto ours = LOCKSTEP_TRY(parse_invocations(baseline));
  const auto theirs = LOCKSTEP_TRY(parse_invocations(other));
  std::multimap<std::string_view, std::size_t> unmatched;
  for (std::size_t i = 0; i < theirs.size(); ++i) unmatched.emplace(theirs[i].key(), i);
  std::vector<bool> is_matched(theirs.size());
  for (const StreamedInvocation& invocation : ours) {
    const auto [match, end] = unmatched.equal_range(invocation.key());
    LOCKSTEP_TRY(compare_invocation(&invocation, match != end ? &theirs[match->second] : nullptr, sink));
    if (match != end) is_matched[unmatched.extract(match).mapped()] = true;
  }
  for (std::size_t i = 0; i < theirs.size(); ++i)
    if (!is_matched[i]) LOCKSTEP_TRY(compare_invocation(nullptr, &theirs[i], sink));
  return {};
}

Result<BaselineReplay> compare_replays(const DataDirectory& directory, const StreamSettings& settings,
                                       std::span<ComparedReplay> others, const ComparisonProgress& progress) {
  using namespace std::chrono;
  const auto started = steady_clock::now();
  ReplayProcess baseline;
  LOCKSTEP_TRY(baseline.start(this_program, settings));
  std::vector<std::optional<ReplayProcess>> processes(others.size());
  const auto drop_if_failed = [&](std::size_t i, const Result<void>& step) {
    if (step) return;
    others[i].end = std::unexpected(step.error());
    processes[i].reset();
  };
  for (std::size_t i = 0; i < others.size(); ++i) {
    StreamSettings varied = settings;
    varied.variation = others[i].variation;
    drop_if_failed(i, processes[i].emplace().start(others[i].program, varied));
  }
  BaselineReplay result;
  do {
    LOCKSTEP_TRY(baseline.advance());
    const std::string_view body = baseline.take_body();
    // The timeout grows with the elapsed time, because a child can take long to save and load a large state.
    const seconds patience = 60s + 4 * duration_cast<seconds>(steady_clock::now() - started);
    for (std::size_t i = 0; i < others.size(); ++i)
      if (processes[i]) drop_if_failed(i, compare_up_to(baseline, body, *processes[i], others[i], patience));
    if (baseline.batch() == ReplayProcess::no_batch) break;
    result.invocations += static_cast<std::uint64_t>(std::ranges::count(body, '\n'));
    if (progress)
      progress(static_cast<double>(baseline.batch() - baseline.start_batch()) /
               static_cast<double>(settings.last_batch - baseline.start_batch()));
  } while (std::ranges::any_of(processes, [](const auto& process) { return process.has_value(); }));
  for (std::size_t i = 0; i < others.size(); ++i) {
    if (!processes[i]) continue;
    others[i].end = processes[i]->end();
    const StreamEnd& end = processes[i]->end();
    others[i].same_hashes =
        end.effects == baseline.end().effects && (end.root.empty() || end.root == baseline.end().root);
  }
  result.from = LOCKSTEP_TRY(directory.after_batch(baseline.start_batch()));
  result.to = LOCKSTEP_TRY(directory.after_batch(settings.last_batch));
  result.end = baseline.end();
  return result;
}

Result<StreamSettings> settings_for_range(const DataDirectory& directory, std::string_view from, std::string_view to) {
  const Position first = LOCKSTEP_TRY(directory.resolve(from));
  const Position last = LOCKSTEP_TRY(directory.resolve(to));
  if (last.batch < first.batch)
    return fail(ErrorCode::usage,
                fmt::format("the range ends at {}, before its start at {}", last.text(), first.text()));
  if (to == "end") {
    if (directory.corruption()) return std::unexpected(*directory.corruption());
    LOCKSTEP_TRY(directory.require_durable_batches());
  }
  StreamSettings settings{.data = directory.path(),
                          .from_batch = directory.first().batch,
                          .last_batch = last.batch,
                          .start_file = directory.start_file()};
  for (const Position& snapshot : directory.snapshots())
    if (snapshot.batch < first.batch) settings.from_batch = snapshot.batch;
  return settings;
}

Verification::Verdict BuildDiff::verdict() const {
  const auto is_tried = [](const SkipTrial& trial) { return trial.outcome != SkipTrial::Outcome::not_tried; };
  if (!is_equal() || std::ranges::any_of(skips, is_tried)) return Verification::Verdict::diverged;
  if (baseline.end.verification.verdict == Verification::Verdict::diverged) return Verification::Verdict::diverged;

  const bool is_complete = skips.empty() && baseline.end.verification.left_out.empty();
  return is_complete ? Verification::Verdict::equal : Verification::Verdict::incomplete;
}

void to_json(nlohmann::json& out, const BuildDiff& diff) {
  out = {{"schema", "lockstep.diff/1"},
         {"verdict", verdict_name(diff.verdict())},
         {"from", diff.baseline.from},
         {"to", diff.baseline.to},
         {"invocations", diff.baseline.invocations},
         {"differing_invocations", diff.invocations},
         {"differing_results", diff.counts},
         {"differences", diff.listed},
         {"not_listed", diff.not_listed},
         {"same_hashes", diff.same_hashes},
         {"next_release", diff.is_next_release},
         {"verification", diff.baseline.end.verification}};
  if (diff.not_listed != 0) out["omitted"] = "to list the other differences, raise --limit";
  if (diff.failure) out["error"] = diff.failure->message;

  constexpr std::array outcomes{"runs", "fails", "not_tried"};
  for (const SkipTrial& trial : diff.skips)
    out["skips"].push_back({{"invocation", trial.id.text()},
                            {"outcome", outcomes[std::to_underlying(trial.outcome)]},
                            {"differences", trial.differences},
                            {"reason", trial.reason}});
}

namespace {

Result<BuildDiff> diff_builds_once(const DataDirectory& directory, const BuildDiffOptions& options,
                                   StreamSettings settings) {
  settings.describe_all = true;
  const Descriptor deliveries = LOCKSTEP_TRY(DeliveryFile::create());
  settings.delivery_file = deliveries.get();
  BuildDiff diff;
  DifferenceSelector selector(options.limit);
  const auto collect = [&](InvocationDifference&& found) {
    diff.invocations += 1;
    for (const DifferingResult& result : found.results) diff.counts[result.counted_kind()] += 1;
    if (options.only_replies) {
      found.keep_only_replies();
      if (found.results.empty()) return;
    }
    if (selector.select(found)) return diff.listed.push_back(std::move(found));
    diff.not_listed += 1;
  };
  ComparedReplay other{options.other_build, "build", collect};
  diff.baseline = LOCKSTEP_TRY(compare_replays(directory, settings, {&other, 1}, options.progress));
  if (!other.end && diff.invocations == 0) return std::unexpected(other.end.error());
  if (!other.end) diff.failure = other.end.error();
  diff.same_hashes = other.same_hashes;
  diff.is_next_release = other.end && other.end->root.empty();
  return diff;
}

Result<BuildDiff> diff_with_skips(const DataDirectory& directory, const BuildDiffOptions& options,
                                  StreamSettings settings) {
  for (;;) {
    auto diff = diff_builds_once(directory, options, settings);
    const std::optional<Error> failure = diff ? diff->failure : diff.error();
    if (!failure || failure->code != ErrorCode::corrupt) return diff;
    // If either replay has met a damaged actor, both start again before its snapshot.
    const auto damaged = std::ranges::find_if(directory.snapshots(), [&](const Position& snapshot) {
      return snapshot.batch <= settings.from_batch && failure->message.contains(snapshot_name(snapshot.batch));
    });
    if (damaged == directory.snapshots().end() || damaged->batch <= directory.first().batch)
      return std::unexpected(*failure);
    log(LogLevel::warning, "snapshot", "skipped: {}", failure->message);
    settings.from_batch = damaged->batch - 1;
  }
}

/// Replays from the nearest snapshot through the batch of `id`. Only the other build runs that invocation.
SkipTrial try_skipped(const DataDirectory& directory, const std::string& other_build, const InvocationId& id) {
  constexpr std::size_t max_differences = 5;
  SkipTrial trial{id};
  const auto collect = [&](InvocationDifference&& found) {
    if (found.id >= id && trial.differences.size() < max_differences) trial.differences.push_back(std::move(found));
  };

  const StreamSettings settings{.data = directory.path(),
                                .from_batch = id.batch - 1,
                                .last_batch = id.batch,
                                .describe_all = true,
                                .start_file = directory.start_file(),
                                .unskip = id};
  ComparedReplay other{other_build, "build", collect};
  const auto baseline = compare_replays(directory, settings, {&other, 1}, {});

  if (!baseline || !other.end) {
    const Error& error = baseline ? other.end.error() : baseline.error();
    if (baseline) trial.outcome = SkipTrial::Outcome::fails;
    trial.reason = error.message;
  } else if (trial.differences.empty()) {
    trial.reason = "the other build shows no result for it; it may have an earlier version of lockstep";
  } else {
    trial.outcome = SkipTrial::Outcome::runs;
  }
  return trial;
}

}  // namespace

Result<BuildDiff> diff_builds(const DataDirectory& directory, const BuildDiffOptions& options) {
  constexpr std::size_t max_trials = 20;  // Each takes a replay from a snapshot.
  const auto settings = LOCKSTEP_TRY(settings_for_range(directory, options.from, options.to));
  BuildDiff diff = LOCKSTEP_TRY(diff_with_skips(directory, options, settings));
  if (diff.failure) return diff;

  const Skips skips = LOCKSTEP_TRY(read_skips(directory.disk(), directory.path()));
  for (const Skip& skip : skips.all) {
    const InvocationId& id = skip.invocation;
    if (id.batch <= diff.baseline.from.batch || id.batch > diff.baseline.to.batch) continue;
    if (diff.skips.size() < max_trials)
      diff.skips.push_back(try_skipped(directory, options.other_build, id));
    else
      diff.skips.push_back({.id = id, .reason = "the range has too many skips; select this one with --from and --to"});
  }
  return diff;
}

}  // namespace lockstep
