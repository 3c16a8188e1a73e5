// SPDX-License-Identifier: Apache-2.0
#include "test_kit/explore/explorer.hpp"

#include <fmt/format.h>
#include <malloc.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <set>
#include <unordered_map>

#include "base/json_text.hpp"
#include "base/temporary_directory.hpp"
#include "replay/core/stored_manifest.hpp"

namespace lockstep::explore {
namespace {

using Kind = Action::Kind;
using Predicate = std::function<bool(const RunResult&)>;

bool has_step(const Scenario& scenario, Kind kind) {
  return std::ranges::count(scenario.steps, kind, &Step::kind) != 0;
}

/// Runs jobs, including those that need a second process because their scenario has a restart.
class JobRunner {
 public:
  JobRunner(RunEnvironment& environment, std::string scratch)
      : environment_(environment), scratch_(std::move(scratch)) {}

  Result<std::vector<RunResult>> run(std::vector<Job> jobs, const Predicate& is_last) {
    std::vector<std::string> temporary;
    for (Job& job : jobs) {
      if (!has_step(job.scenario, Kind::restart) || !job.directory.empty()) continue;
      job.directory = temporary.emplace_back(fmt::format("{}/{}", scratch_, temporary.size()));
    }
    auto results = run_and_restart(jobs, is_last);
    for (std::error_code ignored; const std::string& path : temporary) std::filesystem::remove_all(path, ignored);
    return results;
  }

 private:
  Result<std::vector<RunResult>> run_and_restart(const std::vector<Job>& jobs, const Predicate& is_last) {
    auto results = LOCKSTEP_TRY(run_jobs(environment_, jobs, is_last));
    std::vector<Job> restarts;
    std::vector<std::size_t> indexes;
    for (std::size_t i = 0; i < results.size(); ++i) {
      if (results[i].failure || results[i].is_abandoned || !has_step(results[i].scenario, Kind::restart)) continue;
      restarts.push_back({.scenario = results[i].scenario, .directory = jobs[i].directory, .only_replays = true});
      indexes.push_back(i);
    }
    const auto restarted = LOCKSTEP_TRY(run_jobs(environment_, restarts, [](const RunResult&) { return false; }));
    for (std::size_t i = 0; i < restarted.size(); ++i) results[indexes[i]].failure = restarted[i].failure;
    if (const auto last = std::ranges::find_if(results, is_last); last != results.end())
      results.erase(last + 1, results.end());
    return results;
  }

  RunEnvironment& environment_;
  std::string scratch_;
};

/// Makes a failing scenario smaller, one change at a time, until no change keeps the failure (Zeller and Hildebrandt,
/// "Simplifying and Isolating Failure-Inducing Input", 2002).
class Shrinker {
 public:
  Shrinker(JobRunner& runner, const Job& pattern, Scenario scenario, std::string title)
      : runner_(runner), pattern_(pattern), best_(std::move(scenario)), title_(std::move(title)) {}

  Result<Scenario> run() {
    for (bool has_shrunk = true; has_shrunk;) {
      const auto before = size_of(best_);
      for (std::size_t count = std::bit_floor(best_.steps.size()); count != 0; count /= 2)
        LOCKSTEP_TRY(repeat([&](std::size_t start) { return without_steps(count, start); }));
      LOCKSTEP_TRY(repeat([&](std::size_t) { return simpler_schedules(); }));
      if (size_of(best_) < before) continue;
      LOCKSTEP_TRY(repeat([&](std::size_t) { return simpler_values(); }));
      if (size_of(best_) == before) LOCKSTEP_TRY(repeat([&](std::size_t) { return mutations(); }));
      has_shrunk = size_of(best_) < before;
    }
    return best_;
  }

 private:
  /// Orders scenarios by how easy they are to understand.
  using Size = std::array<std::size_t, 5>;
  static Size size_of(const Scenario& scenario) {
    Size size{scenario.requests(), changed_limits(scenario.limits).size(), joined_requests(scenario)};
    for (const Step& step : scenario.steps) {
      size[1] += step.kind == Kind::fail_call || step.kind == Kind::skip_time || step.kind == Kind::restart ? 1 : 0;
      size[3] += step.kind == Kind::request ? 0 : 1;
      size[4] += step.fields.size() + (step.principal != anonymous ? std::to_string(step.principal).size() : 0);
    }
    return size;
  }

  /// Takes the first improvement among `make(start)`, until there is none. `start` is the number of candidates that
  /// have failed so far, which a pass can use to continue where it was.
  Result<void> repeat(const std::function<std::vector<Job>(std::size_t)>& make) {
    const auto improves = [this](const RunResult& result) {
      return result.failure && result.failure->title == title_ && size_of(result.scenario) < size_of(best_);
    };
    for (std::size_t start = 0; runs_left_ != 0;) {
      std::vector<Job> jobs = make(start);
      jobs.resize(std::min(jobs.size(), runs_left_));
      const auto results = LOCKSTEP_TRY(runner_.run(std::move(jobs), improves));
      runs_left_ -= results.size();
      if (results.empty() || !improves(results.back())) break;
      best_ = results.back().scenario;
      start += results.size() - 1;
    }
    return {};
  }

  Scenario& add(std::vector<Job>& jobs) const {
    Job& job = jobs.emplace_back(pattern_);
    job.scenario = best_;
    job.renumbering = Job::Renumbering::random_ids;
    return job.scenario;
  }

  std::vector<Job> without_steps(std::size_t count, std::size_t start) const {
    constexpr std::size_t max_renumbered_steps = 80;
    std::vector<Job> jobs;
    for (const auto renumbering :
         {Job::Renumbering::random_ids, Job::Renumbering::related_fields, Job::Renumbering::all_fields}) {
      for (std::size_t at = 0; at < best_.steps.size(); at += count) {
        if (start != 0 && start--) continue;
        std::vector<Step>& steps = add(jobs).steps;
        const auto first = steps.begin() + static_cast<std::ptrdiff_t>(at);
        steps.erase(first, first + static_cast<std::ptrdiff_t>(std::min(count, steps.size() - at)));
        jobs.back().renumbering = renumbering;
      }
      if (best_.steps.size() > max_renumbered_steps * count) break;
    }
    return jobs;
  }

  std::vector<Job> simpler_schedules() const {
    std::vector<Job> jobs;
    for (const LimitField& field : limit_fields())
      if (field.get(best_.limits) != field.get(Limits{})) field.set(add(jobs).limits, field.get(Limits{}));
    std::size_t delay = SIZE_MAX;
    for (std::size_t i = 0; i < best_.steps.size(); ++i) {
      const Step& step = best_.steps[i];
      if (step.kind == Kind::skip_time) add(jobs).steps[i].kind = Kind::advance;
      if (step.seq != 0 && i != 0 && best_.steps[i - 1].kind != Kind::end_batch) {
        std::vector<Step>& steps = add(jobs).steps;
        steps.insert(steps.begin() + static_cast<std::ptrdiff_t>(i), {{.kind = Kind::end_batch}});
      }
      if (step.duration_ns == 0) continue;
      if (const std::size_t earlier = std::exchange(delay, i); earlier != SIZE_MAX) {
        std::vector<Step>& steps = add(jobs).steps;
        steps[i].duration_ns += steps[earlier].duration_ns;
        steps.erase(steps.begin() + static_cast<std::ptrdiff_t>(earlier));
      }
    }
    return jobs;
  }

  static std::vector<nlohmann::json> simpler_than(const nlohmann::json& value) {
    std::vector<nlohmann::json> simpler;
    if (const fbs::TimeKind kind = time_kind_of(value); kind != fbs::TimeKind::none) {
      if (kind == fbs::TimeKind::duration) simpler = {"PT1S", "PT1M", "PT1H"};
    } else if (value.is_array() && !value.empty()) {
      simpler.emplace_back(value.begin(), value.begin() + static_cast<std::ptrdiff_t>(value.size() / 2));
      simpler.emplace_back(value.begin() + 1, value.end());
      simpler.emplace_back(value.begin(), value.end() - 1);
    } else if (const std::optional<Int128> number = number_in(value); number && value.is_string()) {
      simpler = {"1.0", "10.0", "100.0"};
    } else if (number) {
      simpler = {1, 2, 3, -1, 10, 100, 1000, static_cast<std::int64_t>(*number / 10)};
    } else if (value.is_string()) {
      simpler = {"a"};
    }
    std::erase_if(simpler,
                  [&](const nlohmann::json& each) { return json_text(each).size() >= json_text(value).size(); });
    return simpler;
  }

  static void replace_all(nlohmann::json& in, const nlohmann::json& from, const nlohmann::json& to) {
    if (in == from) {
      in = to;
    } else if (in.is_structured()) {
      for (nlohmann::json& part : in) replace_all(part, from, to);
    }
  }

  static void collect_values(const nlohmann::json& value, std::set<nlohmann::json>& values) {
    if (!value.is_object()) values.insert(value);
    if (value.is_structured() && value.size() <= 16)
      for (const nlohmann::json& part : value) collect_values(part, values);
  }

  /// Replaces a value wherever it occurs, because it may be an ID. Then tries that in single requests.
  std::vector<Job> simpler_values() const {
    constexpr std::size_t max_jobs = 400;
    std::vector<Job> jobs;
    for (Step& step : add(jobs).steps) step.principal = anonymous;
    const auto replace_in = [&](std::size_t first, std::size_t count) {
      std::set<nlohmann::json> values;
      for (const Step& step : std::span(best_.steps).subspan(first, count))
        if (step.kind == Kind::request) collect_values(parse_json(step.fields), values);
      for (const nlohmann::json& from : values) {
        for (const nlohmann::json& to : simpler_than(from)) {
          if (jobs.size() == max_jobs) return;
          for (Step& step : std::span(add(jobs).steps).subspan(first, count)) {
            if (step.kind != Kind::request) continue;
            nlohmann::json fields = parse_json(step.fields);
            replace_all(fields, from, to);
            step.fields = json_text(fields);
          }
        }
      }
    };
    replace_in(0, best_.steps.size());
    for (std::size_t i = 0; i < best_.steps.size(); ++i) replace_in(i, 1);
    return jobs;
  }

  /// Removes a request and changes others at random. This finds scenarios that no single change leads to.
  std::vector<Job> mutations() {
    std::vector<Job> jobs;
    for (std::size_t i = 0; best_.requests() > 2 && i < std::min<std::size_t>(100 * (best_.requests() - 2), 1000);
         ++i) {
      std::vector<Step>& steps = add(jobs).steps;
      const auto removed = [&] { return steps.begin() + static_cast<std::ptrdiff_t>(random_.below(steps.size())); };
      auto at = removed();
      while (at->kind != Kind::request) at = removed();
      steps.erase(at);
      jobs.back().seed = random_.next();
      jobs.back().habit_seed = random_.next();
      jobs.back().mutation_rate = std::max<std::size_t>(200 / steps.size(), 2);
      jobs.back().renumbering = random_.one_of({Job::Renumbering::random_ids, Job::Renumbering::related_fields});
    }
    return jobs;
  }

  JobRunner& runner_;
  Job pattern_;
  Scenario best_;
  std::string title_;
  Random random_{1};
  std::size_t runs_left_ = 8000;
};

bool is_idle_request(const Step& step) {
  return step.kind == Kind::request && !step.has_changed_state;
}

/// Keeps a short scenario for each feature, and chooses those of rare features more often (Böhme, Manès and Cha,
/// "Boosting Fuzzer Efficiency", 2020).
class Corpus {
 public:
  struct Entry {
    std::shared_ptr<const Scenario> scenario;
    Feature feature;
    std::uint64_t shard_bytes = 0;
    double depth = 0;          ///< 1 plus the number of features of the kind `success` up to this one.
    double cost = 0;           ///< The steps that have an effect, for each unit of depth.
    std::uint64_t visits = 0;  ///< Grows with each run whose added requests reach the feature, and with each choice.
  };

  /// Returns true if the run has a new feature.
  bool add(const RunResult& result, Random& random) {
    constexpr std::size_t max_steps = 600;
    const std::size_t known = entries_.size();
    std::shared_ptr<Scenario> scenario;
    // Now and then a longer scenario takes over, because the shortest may be a dead end.
    const double tolerance = random.percent(5) ? 1.3 : 1;
    std::vector<double> lengths{1};  // By Feature::steps.
    for (const Step& step : result.scenario.steps)
      lengths.push_back(lengths.back() + (is_idle_request(step) || step.kind == Kind::end_batch ? 0 : 1));
    auto successes = std::ranges::count(result.features, Feature::Kind::success, &Feature::kind);
    for (const Feature& feature : std::views::reverse(result.features)) {
      const auto depth = static_cast<double>(1 + successes);
      if (feature.kind == Feature::Kind::success) --successes;
      if (feature.steps > max_steps) continue;
      const double cost = lengths[feature.steps] / depth;
      Entry& entry = entries_[feature.id];
      if (feature.steps > result.given_steps || entry.visits == 0) ++entry.visits;
      if (entry.scenario == nullptr) {
        by_kind_[feature.kind].push_back(&entry);
      } else if (cost >= entry.cost * tolerance) {
        continue;
      }
      if (scenario == nullptr) {
        const auto first = result.scenario.steps.begin();
        scenario = std::make_shared<Scenario>(
            Scenario{result.scenario.limits, result.scenario.seed, {first, first + feature.steps}});
      }
      entry = {scenario, feature, result.shard_bytes, depth, cost, entry.visits};
    }
    return entries_.size() != known;
  }

  /// Returns null if the corpus has no feature of this kind.
  const Entry* choose(Feature::Kind kind, Random& random) {
    constexpr std::size_t max_candidates = 500;
    const std::vector<Entry*>& entries = by_kind_[kind];
    Entry* chosen = nullptr;
    Lottery lottery(random);
    for (std::size_t i = 0; i < std::min(entries.size(), max_candidates); ++i) {
      Entry* const entry = entries.size() <= max_candidates ? entries[i] : random.pick(entries);
      if (lottery.enter(entry->depth * entry->depth / entry->cost / static_cast<double>(entry->visits))) chosen = entry;
    }
    if (chosen != nullptr) chosen->visits += 2;
    return chosen;
  }

 private:
  std::unordered_map<std::uint32_t, Entry> entries_;  // By Feature::id.
  std::map<Feature::Kind, std::vector<Entry*>> by_kind_;
};

/// Repeats the last few steps, which may be a whole flow, or a request that adds to a total. Job::renumbering gives
/// each copy the IDs that it has created.
void repeat_last_steps(std::vector<Step>& steps, Random& random) {
  constexpr std::size_t max_added_steps = 80;
  const std::size_t count = std::min<std::size_t>(2 + random.below(random.one_of({1U, 8U, 30U})), steps.size());
  const std::vector<Step> last(steps.end() - static_cast<std::ptrdiff_t>(count), steps.end());
  const std::size_t copies = random.one_of({1U, 1U, 1U, 2U, 2U, 5U, 5U, 40U});
  for (std::size_t i = 0; i < copies && i * count < max_added_steps; ++i) steps.append_range(last);
}

/// Removes the requests that have changed nothing, except the last few, which may have caused the feature.
void remove_idle_requests(std::vector<Step>& steps) {
  constexpr std::size_t kept = 4;
  const auto end = steps.end() - static_cast<std::ptrdiff_t>(std::min(kept, steps.size()));
  steps.erase(std::remove_if(steps.begin(), end, is_idle_request), end);
}

class Search {
 public:
  Search(RunEnvironment& environment, JobRunner& runner, const Options& options, Report& report)
      : environment_(environment), runner_(runner), options_(options), report_(report), random_(options.seed) {}

  /// Returns the first run that fails, if any.
  Result<std::optional<RunResult>> run() {
    const auto has_failed = [](const RunResult& result) { return result.failure.has_value(); };
    while (report_.runs < options_.max_runs && !environment_.is_cancelled()) {
      renew_corpus_if_due();
      std::vector<Job> jobs = next_generation();
      jobs.resize(std::min<std::uint64_t>(jobs.size(), options_.max_runs - report_.runs));
      auto results = LOCKSTEP_TRY(runner_.run(std::move(jobs), has_failed));
      std::vector<Job> checks;
      for (const RunResult& result : results) {
        const bool is_new = learn(result);
        if (result.failure) return result;
        // Determinism takes several runs to check, so it is checked for a sample, and for each branch.
        if (!result.is_abandoned && checks_ < max_checks() && (is_new || random_.percent(2))) {
          checks.push_back(determinism_check(result.scenario));
          ++checks_;
          mark_branches_checked(result);
        } else if (!result.is_abandoned && environment_.snapshot == nullptr && mark_branches_checked(result)) {
          checks.push_back({.scenario = result.scenario, .checks_determinism = true});
        }
      }
      results = LOCKSTEP_TRY(runner_.run(std::move(checks), has_failed));
      for (const RunResult& result : results) {
        ++report_.variations["checks of determinism"];
        if (has_step(result.scenario, Kind::restart)) ++report_.variations["restarts"];
        if (result.failure) return result;
      }
    }
    return std::nullopt;
  }

 private:
  static constexpr std::uint64_t min_renewal_interval = 2048;

  /// A corpus soon descends from a few runs, from which a bug may be out of reach. The search therefore starts a new
  /// one at growing intervals. It keeps its experience, so it quickly gets as deep again.
  void renew_corpus_if_due() {
    if (report_.runs < next_renewal_) return;
    corpus_ = {};
    next_renewal_ = report_.runs + min_renewal_interval + report_.runs / 4;
  }

  /// Returns the number of checks that the runs so far allow. A check costs as much as 30 runs.
  [[nodiscard]] std::uint64_t max_checks() const {
    if (environment_.snapshot != nullptr) return 1 + report_.runs / 64;
    return 1 + std::min<std::uint64_t>(report_.runs / 24, 10) + report_.runs / 256;
  }

  /// Returns families of jobs that start from the same scenario.
  std::vector<Job> next_generation() {
    const bool shares_processes = environment_.snapshot == nullptr;  // Only a fork copies a large state cheaply.
    // Small generations learn sooner, and large ones can use more cores.
    const std::size_t size =
        64 * (shares_processes ? std::clamp<std::uint64_t>(std::bit_floor(report_.runs / 512), 1, 16) : 1);
    std::vector<Job> jobs;
    while (jobs.size() < size) {
      const Job first = next_job();
      const std::size_t relatives = !shares_processes || first.scenario.steps.empty() ? 0
                                    : first.added_requests < 15                       ? 7
                                                                                      : 3;
      for (std::size_t i = 0; i <= relatives && jobs.size() < size; ++i) {
        Job& job = jobs.emplace_back(first);
        job.seed = random_.next();
        // A large deposit is of use only if the requests that follow are large too.
        job.habit_seed = job.scenario.steps.empty() || random_.percent(70) ? job.scenario.seed : random_.next();
        if (!shares_processes) continue;
        const bool continues = first.mutation_rate == 0 ? i != 0 : i % 2 == 1;  // Two jobs share each mutation.
        job.start = continues ? Job::Start::continues : Job::Start::any_process;
      }
    }
    return jobs;
  }

  /// Faults start only after some runs, so that a failure that needs none is found first.
  Job next_job() {
    constexpr std::uint64_t runs_before_failed_calls = 256;
    constexpr std::uint64_t runs_before_full_memory = 512;
    Job job{.fails_calls = options_.fails_calls && report_.runs >= runs_before_failed_calls};
    Scenario& scenario = job.scenario;
    const bool has_own_limits = environment_.snapshot == nullptr;
    using enum Feature::Kind;
    const Feature::Kind kind = random_.one_of({result, edge, edge, repetition, order, success, success, stage, stage,
                                               stage, history, history, magnitude, magnitude});
    const Corpus::Entry* const entry =
        random_.percent(report_.runs < 512 ? 65 : 35) ? nullptr : corpus_.choose(kind, random_);
    if (entry == nullptr) {
      scenario.seed = 1 + random_.below(100'000);
      job.added_requests = 2 + random_.below(random_.one_of({20U, 100U, 200U}));
    } else {
      start_from(*entry, job);
      if (has_own_limits && options_.fills_memory && report_.runs >= runs_before_full_memory &&
          (!has_filled_memory_ || random_.percent(8))) {
        has_filled_memory_ = true;
        scenario.limits.shard_memory_bytes =
            std::max<std::uint64_t>(256, entry->shard_bytes - random_.below(entry->shard_bytes / 2));
        return job;
      }
      if (random_.percent(80)) return job;
    }
    if (has_own_limits && options_.varies_limits && environment_.application.has_sends()) {
      const Limits defaults;
      scenario.limits.shards = random_.one_of({defaults.shards, defaults.shards, 1U, 2U});
      scenario.limits.max_rounds =
          random_.one_of({defaults.max_rounds, defaults.max_rounds, defaults.max_rounds, 1U, 1U, 2U});
    }
    return job;
  }

  void start_from(const Corpus::Entry& entry, Job& job) {
    job.scenario = *entry.scenario;
    std::vector<Step>& steps = job.scenario.steps;
    steps.resize(entry.feature.steps);
    if (random_.percent(95)) remove_idle_requests(steps);
    if (random_.percent(30)) std::erase_if(steps, [](const Step& step) { return step.kind == Kind::fail_call; });
    if (random_.percent(15)) repeat_last_steps(steps, random_);
    job.renumbering = Job::Renumbering::related_fields;
    job.mutation_rate = std::min<std::uint64_t>(30, random_.one_of({0U, 0U, 0U, 0U, 150U, 400U}) / (steps.size() + 1));
    job.added_requests = 5 + random_.below(random_.one_of({20U, 60U}));
    // Leaving the last batch open lets the next few requests race with it. That is all that these runs try.
    if (!steps.empty() && random_.percent(environment_.application.has_sends() ? 30 : 10)) {
      steps.pop_back();
      job.added_requests = 2 + random_.below(3);
      job.mutation_rate = 0;
    }
  }

  Job determinism_check(const Scenario& scenario) {
    Job job{.scenario = scenario, .checks_determinism = true};
    std::vector<Step>& steps = job.scenario.steps;
    // Saving a production state for each check would take too long.
    if (environment_.snapshot != nullptr || steps.empty()) return job;
    const auto start = steps.begin() + static_cast<std::ptrdiff_t>(random_.below(steps.size()));
    const auto end = std::ranges::find(start, steps.end(), Kind::end_batch, &Step::kind);
    if (end != steps.end()) steps.insert(end + 1, {{.kind = Kind::restart}});
    return job;
  }

  /// Returns true if the run has a branch or a result that no checked run has had.
  bool mark_branches_checked(const RunResult& result) {
    const std::size_t before = checked_branches_.size();
    for (const Feature& feature : result.features)
      if (feature.kind == Feature::Kind::edge || feature.kind == Feature::Kind::result)
        checked_branches_.insert(feature.id);
    return checked_branches_.size() != before;
  }

  /// Adds a run to the report, the experience and perhaps the corpus. Returns true if it has a new feature.
  bool learn(const RunResult& result) {
    constexpr std::size_t max_bounds_per_field = 32;
    const Scenario& scenario = result.scenario;
    const bool is_short_of_memory = scenario.limits.shard_memory_bytes != Limits{}.shard_memory_bytes;
    report_.runs += 1;
    report_.requests += scenario.requests() - result.saved_requests;
    report_.abandoned_runs += result.is_abandoned ? 1 : 0;
    report_.is_instrumented |= std::ranges::contains(result.features, Feature::Kind::edge, &Feature::kind);
    for (const Tally& tally : result.tallies) report_.tallies[tally.key] += tally.count;
    for (const InvariantCount& count : result.invariants) report_.invariants[count.name] += count.checks;
    for (const auto& [name, is_used] : {std::pair("shared batches", joined_requests(scenario) != 0),
                                        {"late timers", has_step(scenario, Kind::skip_time)},
                                        {"deferred messages", scenario.limits.max_rounds != Limits{}.max_rounds},
                                        {"failed calls", has_step(scenario, Kind::fail_call)},
                                        {"deliveries between groups", has_step(scenario, Kind::deliver)},
                                        {"repeated deliveries", has_step(scenario, Kind::repeat_delivery)},
                                        {"ended sessions", has_step(scenario, Kind::end_session)},
                                        {"saves of hosted objects", has_step(scenario, Kind::save_objects)},
                                        {"full memory", is_short_of_memory}})
      if (is_used) ++report_.variations[name];
    if (is_short_of_memory || result.is_abandoned) return false;
    if (options_.saves_passing_run) keep_if_broadest(result);
    for (const Trial& trial : result.trials) environment_.experience.choices.learn(trial);
    for (const Bound& bound : result.bounds) {
      std::vector<Bound>& known = environment_.experience.bounds[bound.field];
      std::erase_if(known, [&](const Bound& each) { return each.site == bound.site; });
      if (known.size() == max_bounds_per_field) known.erase(known.begin());
      known.push_back(bound);
    }
    return corpus_.add(result, random_);
  }

  /// Keeps the run in which the most handlers have committed, and of those the longest. A failed call is left out,
  /// because it is saved as a skip.
  void keep_if_broadest(const RunResult& result) {
    const auto is_commit = [](const Tally& tally) { return tally.key.result == Tally::Result::committed; };
    const std::pair breadth(std::ranges::count_if(result.tallies, is_commit), result.scenario.requests());
    if (breadth <= breadth_ || has_step(result.scenario, Kind::fail_call)) return;

    breadth_ = breadth;
    report_.scenario = result.scenario;
  }

  RunEnvironment& environment_;
  JobRunner& runner_;
  const Options& options_;
  Report& report_;
  Random random_;
  bool has_filled_memory_ = false;
  Corpus corpus_;
  std::uint64_t next_renewal_ = min_renewal_interval;  // In runs.
  std::uint64_t checks_ = 0;
  std::set<std::uint32_t> checked_branches_;        // By Feature::id.
  std::pair<std::ptrdiff_t, std::size_t> breadth_;  // That of Report::scenario. See keep_if_broadest().
};

Result<void> require_requests(const Application& application) {
  LOCKSTEP_TRY(require_schemas(application));
  for (const ActorType& actor : application.actors())
    if (!actor.is_link() && std::ranges::any_of(actor.handlers, &Handler::is_accepted)) return {};
  return fail(ErrorCode::usage, "no actor type lists a message in Accepts, so there is no request to generate");
}

}  // namespace

Result<Report> explore(const Application& application, const Options& options) {
  using namespace std::chrono_literals;
  LOCKSTEP_TRY(require_requests(application));
  ::mallopt(M_PERTURB, 0);  // `meson test` makes malloc fill each block, which makes a run ten times slower.
  Report report;
  bool is_shrinking = false;
  RunEnvironment environment{.application = application,
                             .generate = options.generate,
                             .processes = options.processes,
                             .reports_lost_messages = options.reports_lost_messages};
  environment.is_cancelled = [&] { return options.should_stop && options.should_stop(report.runs, is_shrinking); };
  // Journals are synced batch by batch, which is much faster in memory.
  const auto scratch = LOCKSTEP_TRY(TemporaryDirectory::create(
      "lockstep-explore", ::access("/dev/shm", W_OK) == 0 ? "/dev/shm" : large_temporary_root()));
  std::optional<Simulation> snapshot;
  if (!options.snapshot.empty()) {
    const auto started = std::chrono::steady_clock::now();
    try {
      environment.snapshot = &snapshot.emplace(application, TestKitOptions{.snapshot = options.snapshot});
    } catch (const TestFailure& error) {
      return fail(ErrorCode::usage, error.what());
    }
    environment.run_limit +=
        20 * std::chrono::ceil<std::chrono::milliseconds>(std::chrono::steady_clock::now() - started);
  }
  JobRunner runner(environment, scratch.path());
  const auto found = LOCKSTEP_TRY(Search(environment, runner, options, report).run());
  if (!found && !report.scenario.steps.empty()) {
    environment.is_cancelled = {};
    std::filesystem::remove_all(options.directory);
    const Job passing{.scenario = report.scenario, .directory = options.directory};
    LOCKSTEP_TRY(runner.run({passing}, [](const RunResult&) { return true; }));
  }
  if (!found) return report;

  report.failure = found->failure;
  report.scenario = found->scenario;
  report.original_requests = found->scenario.requests();
  // A crash outside a handler may have happened in the second run.
  Job job{.checks_determinism = found->failure->kind == "nondeterminism" ||
                                (found->failure->kind == "crash" && found->failure->invocation.empty())};
  const auto full_limit = std::exchange(job.handler_limit, found->failure->kind == "hang" ? 50ms : job.handler_limit);
  // Nondeterminism and crashes may depend on what the process has run before.
  const bool needs_process = job.checks_determinism || found->failure->kind == "crash" || snapshot.has_value();
  if (!needs_process) job.start = Job::Start::any_process;
  is_shrinking = true;
  const Scenario shrunk = LOCKSTEP_TRY(Shrinker(runner, job, found->scenario, found->failure->title).run());
  environment.is_cancelled = {};
  job.handler_limit = full_limit;
  job.directory = options.directory;
  // The shrunk scenario may fail only with the shorter time limit, or only by chance.
  for (const Scenario* scenario : {&shrunk, &found->scenario}) {
    std::filesystem::remove_all(options.directory);
    job.scenario = *scenario;
    const RunResult saved = LOCKSTEP_TRY(runner.run({job}, [](const RunResult&) { return true; })).at(0);
    report.is_reproduced = saved.failure && saved.failure->title == found->failure->title;
    if (!report.is_reproduced) continue;
    report.failure = saved.failure;
    report.scenario = saved.scenario;
    break;
  }
  return report;
}

}  // namespace lockstep::explore
