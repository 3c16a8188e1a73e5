// SPDX-License-Identifier: Apache-2.0
// Runs a shadow beside a cluster. Its replays run the bank in this process, and report one invocation per batch, so the
// test knows which batches were compared and which of them must differ.
#include <doctest/doctest.h>

#include <algorithm>
#include <deque>
#include <filesystem>
#include <set>

#include "backup/shadow.hpp"
#include "bank.hpp"
#include "base/temporary_directory.hpp"
#include "base/testing/results.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulator/fault_injector.hpp"
#include "tests/simulator/simulated_backup.hpp"

namespace lockstep::shadow_simulation_test {

using namespace lockstep::testing;
using Build = ShadowReplay::Build;

constexpr std::int64_t second_ns = 1'000'000'000;

/// How a build misbehaves.
struct Quirks {
  std::uint64_t differs_every = 0;  ///< In batches; 0 for never.
  std::uint64_t crashes_at = 0;
  std::uint64_t hangs_at = 0;
  bool has_other_hashes = false;
  bool is_paused = false;

  [[nodiscard]] bool differs_at(std::uint64_t batch) const { return differs_every != 0 && batch % differs_every == 0; }
};

/// The batches whose results two replays have returned.
struct Session {
  std::uint64_t start = 0;
  std::uint64_t baseline_end = 0;
  std::uint64_t other_end = 0;
};

class InlineReplay final : public ShadowReplay {
 public:
  InlineReplay(const std::string& data, std::uint64_t batch, const Quirks& quirks, std::uint64_t& end,
               const ClusterOracle& oracle)
      : directory_(must(DataDirectory::open(disk_, data))),
        replayer_(must(Replayer::open(directory_, application<bank::Branch>(), batch))),
        quirks_(quirks),
        end_(end),
        oracle_(oracle),
        results_{{replayer_->start().batch}} {}

  void send(const BatchView& batch) override {
    const std::uint64_t index = batch.header->index;
    if (index > oracle_.committed_index()) FAIL("the shadow has got batch ", index, " before it was committed");
    const std::string value = batch.header->chain.hex() + (quirks_.differs_at(index) ? "!" : "");
    const InvocationRecord record{.changes = {{"chain", {}, FieldValue{value, value}}}};
    StreamedBatch& results = results_.emplace_back(index);
    results.invocations = fmt::format("{}.0.1\tbranch/{}\trequest Kind{}\t{}\t0.0\t{{}}\t{}\n", index, index, index % 3,
                                      batch.header->first_seq, encode_results(record));
    if (const auto hashes = run_committed_batch(replayer_->execution(), batch))
      results.hashes = {quirks_.has_other_hashes ? "other" : hashes->root.hex(), hashes->effects.hex()};
  }

  Result<std::optional<StreamedBatch>> poll() override {
    if (results_.empty() || quirks_.is_paused) return std::nullopt;
    const std::uint64_t index = results_.front().index;
    const bool has_run = index != replayer_->start().batch;
    if (has_run && index == quirks_.hangs_at) return std::nullopt;
    if (has_run && index == quirks_.crashes_at) return fail(ErrorCode::diverged, "a handler crashed");
    end_ = index;
    StreamedBatch results = std::move(results_.front());
    results_.pop_front();
    return results;
  }

 private:
  PosixDisk disk_;
  const DataDirectory directory_;
  const std::unique_ptr<Replayer> replayer_;
  const Quirks& quirks_;
  std::uint64_t& end_;
  const ClusterOracle& oracle_;
  std::deque<StreamedBatch> results_;
};

struct Findings final : ShadowListener {
  void on_invocation(const InvocationDifference& difference) override { listed.push_back(difference.id.batch); }
  void on_batch(const char* kind, std::uint64_t batch, const std::string&) override { batches[kind].push_back(batch); }
  void on_omitted(std::uint64_t invocations) override { omitted += invocations; }

  std::vector<std::uint64_t> listed;
  std::map<std::string, std::vector<std::uint64_t>> batches;
  std::uint64_t omitted = 0;
};

struct Setup {
  std::uint64_t seed = 1;
  bool reads_backup = false;
  std::uint64_t snapshot_every_bytes = 0;
  std::uint64_t limit = UINT64_MAX;
};

/// Three members under load, and their shadow.
class ShadowedCluster {
  const std::string scratch_ = must(make_temporary_directory("lockstep-test"));

 public:
  explicit ShadowedCluster(const Setup& setup)
      : members(application<bank::Branch>(), 3, setup.seed, {}, setup.snapshot_every_bytes),
        backup(members, setup.seed, 1, {.merged_logs = 12}, scratch_),
        setup_(setup) {
    members.before_starts([](NodeConfig& config) { config.snapshot_history_bytes = 0; });
    restart_members([] {});
    if (setup.reads_backup) backup.start(0);
  }
  ~ShadowedCluster() {
    shadow.reset();
    backup.kill(0);
    std::filesystem::remove_all(scratch_);
  }

  void start_shadow() {
    const auto get = [this](std::size_t member, const std::string& path) {
      requests.push_back(path);
      return links_.get(member, path, 5000);
    };
    feed_ = setup_.reads_backup ? HistoryFeed::of_backup(links_.store, scratch_ + "/objects")
                                : HistoryFeed::of_members(links_.clock, links_.members, get);
    shadow.emplace(ShadowEnvironment{links_.clock, *feed_, findings, std::bind_front(&ShadowedCluster::replay, this),
                                     scratch_ + "/data", links_.make_worker},
                   ShadowPolicy{.limit = setup_.limit});
  }

  void restart_members(const std::function<void()>& between) {
    for (std::uint32_t i = 0; i != members.size(); ++i)
      if (members.is_up(i)) members.kill(i, SimulatedMembers::Crash::process_crash);
    between();
    for (std::uint32_t i = 0; i != members.size(); ++i) members.start(i);
    clients.emplace(members, 3, ++setup_.seed);
  }

  void step() {
    reopen_pending(members, *clients);
    clients->act();
    backup.step();
    while (shadow && shadow->poll()) continue;
    members.step();
  }
  /// `at_most_s` is in the time of the shadow.
  bool run_until(const std::function<bool()>& holds, std::int64_t at_most_s = 600) {
    const std::int64_t until_ns = links_.clock.steady_ns() + at_most_s * second_ns;
    while (!holds() && links_.clock.steady_ns() < until_ns && members.violation().empty()) step();
    return holds();
  }
  void run_for(std::int64_t seconds) {
    run_until([] { return false; }, seconds);
  }
  bool catch_up() {
    const std::uint64_t batch = members.oracle().committed_index() + 1;
    return run_until([&] { return status().last.batch >= batch || shadow->outcome(); }) && !shadow->outcome();
  }
  Result<void> stop() {
    shadow->stop();
    REQUIRE(run_until([&] { return shadow->outcome().has_value(); }, 6));
    return *shadow->outcome();
  }

  [[nodiscard]] const ShadowStatus& status() const { return shadow->status(); }
  [[nodiscard]] std::int64_t lag_s() const { return (links_.clock.steady_ns() - status().current_at_ns) / second_ns; }

  /// Compares the shadow's findings and counts with what the replays have returned. Requires that no limit applies.
  void check_findings() {
    std::set<std::uint64_t> compared;
    for (const Session& session : sessions_)
      for (auto batch = session.start + 1; batch <= std::min(session.baseline_end, session.other_end); ++batch)
        compared.insert(batch);
    std::vector<std::uint64_t> differing;
    for (const std::uint64_t batch : compared)
      if (other.differs_at(batch)) differing.push_back(batch);
    CHECK(findings.listed == differing);
    CHECK(status().differences == differing.size() + findings.batches["crash"].size());
    CHECK(status().invocations == compared.size());
    CHECK(status().uncompared_batches == status().last.batch - status().first->batch - compared.size());
  }

  SimulatedMembers members;
  SimulatedBackup backup;
  std::optional<TestClients> clients;
  Quirks baseline;
  Quirks other;
  Findings findings;
  std::vector<std::string> requests;
  std::optional<Shadow> shadow;

 private:
  Result<std::unique_ptr<ShadowReplay>> replay(Build build, std::uint64_t batch) {
    const bool is_other = build == Build::other;
    Session& session = is_other ? sessions_.back() : sessions_.emplace_back(batch);
    return std::make_unique<InlineReplay>(scratch_ + "/data", batch, is_other ? other : baseline,
                                          is_other ? session.other_end : session.baseline_end, members.oracle());
  }

  Setup setup_;
  const BackupEnvironment links_ = backup.environment(1);
  std::unique_ptr<HistoryFeed> feed_;
  std::deque<Session> sessions_;
};

void inject_shadow_fault(ShadowedCluster& cluster, std::mt19937_64& random) {
  SimulatedBackup::Conditions& conditions = cluster.backup.conditions();
  const SimulatedBackup::Link links[] = {
      {}, {.latency_ns = 6 * second_ns}, {.bytes_per_s = 50'000}, {.break_percent = 40}, {.break_percent = 100}};
  switch (random() % 8) {
    case 0:
      for (auto& link : conditions.member_links) link = links[random() % std::size(links)];
      return;
    case 1:
      conditions.store_link = links[random() % std::size(links)];
      return;
    case 2:
      (random() % 2 == 0 ? cluster.baseline : cluster.other).is_paused = true;
      return;
    case 3:
      if (random() % 4 == 0) cluster.other.crashes_at = cluster.members.oracle().committed_index() + 1;
      return;
    default:
      conditions = cluster.backup.faultless();
      cluster.baseline.is_paused = false;
      cluster.other.is_paused = false;
  }
}

TEST_CASE("under random faults, a shadow compares each committed batch once or counts it as uncompared") {
  const Seeds seeds = chosen_seeds(12);
  std::uint64_t compared = 0, differences = 0, crashes = 0, incomplete = 0;
  for (const std::uint64_t seed : seeds) {
    INFO("reproduce with: LOCKSTEP_SEED=", seed);
    std::mt19937_64 random(seed);
    ShadowedCluster cluster({.seed = seed, .reads_backup = seed % 2 == 0, .snapshot_every_bytes = 100'000});
    cluster.other.differs_every = seed % 4 < 2 ? 7 : 0;
    cluster.run_for(1 + static_cast<std::int64_t>(random() % 40));
    cluster.start_shadow();
    REQUIRE(cluster.catch_up());
    FaultInjector faults(cluster.members, seed, [&](std::uint32_t i) { cluster.clients->on_member_crash(i); });
    for (int step = 0; step != 8000 && cluster.members.violation().empty(); ++step) {
      if (random() % 4 == 0) faults.step();
      if (random() % 300 == 0) inject_shadow_fault(cluster, random);
      cluster.step();
    }
    faults.stop();
    cluster.backup.conditions() = cluster.backup.faultless();
    cluster.baseline = {};
    cluster.other = {.differs_every = cluster.other.differs_every};
    REQUIRE_MESSAGE(cluster.catch_up(), cluster.status().problem, cluster.members.describe());

    const std::uint64_t committed = cluster.members.oracle().committed_index();
    REQUIRE(cluster.run_until([&] { return cluster.status().verified_batch > committed && cluster.lag_s() == 0; }));
    const Result<void> outcome = cluster.stop();
    if (outcome) CHECK(cluster.status().uncompared_batches == 0);
    cluster.check_findings();
    CHECK_MESSAGE(cluster.members.violation().empty(), cluster.members.describe());
    compared += cluster.status().invocations;
    differences += cluster.findings.listed.size();
    crashes += cluster.findings.batches["crash"].size();
    incomplete += outcome ? 0U : 1U;
  }
  MESSAGE(fmt::format("{} seeds: {} batches compared, {} differences, {} crashes, {} runs incomplete", seeds.size(),
                      compared, differences, crashes, incomplete));
  if (seeds.size() < 12) return;
  CHECK(differences > 0);
  CHECK(crashes > 0);
  CHECK(incomplete > 0);
}

/// A shadow that has caught up with a busy cluster.
struct RunningShadow : ShadowedCluster {
  explicit RunningShadow(const Setup& setup = {}) : ShadowedCluster(setup) {
    start_shadow();
    REQUIRE(run_until([&] { return clients->replied() > 50; }));
    REQUIRE(catch_up());
  }
};

TEST_CASE_FIXTURE(RunningShadow, "a shadow of an equal build finds nothing, and makes no member keep batches") {
  REQUIRE(run_until([&] { return status().verified_batch != 0; }));
  const std::uint64_t committed = members.oracle().committed_index();
  run_for(1);
  CHECK(stop());
  CHECK(status().last.batch > committed);
  CHECK(status().differences == 0);
  CHECK(std::ranges::none_of(requests, [](const std::string& path) { return path.starts_with("/backup?"); }));
}

TEST_CASE("a shadow reports a difference within two seconds, from the members or a backup") {
  for (const bool reads_backup : {false, true}) {
    RunningShadow cluster({.reads_backup = reads_backup});
    const std::uint64_t batch = cluster.members.oracle().committed_index() + 10;
    cluster.other.differs_every = batch;
    REQUIRE(cluster.run_until([&] { return cluster.members.oracle().committed_index() >= batch; }));
    CHECK(cluster.run_until([&] { return !cluster.findings.listed.empty(); }, 2));
    cluster.check_findings();
  }
}

TEST_CASE("a shadow lists the first difference of each handler, and a limited number per minute") {
  RunningShadow cluster({.limit = 2});
  cluster.other.differs_every = 1;
  cluster.run_for(50);
  CHECK(cluster.findings.listed.size() == 3);
  CHECK(cluster.findings.omitted == 0);
  cluster.run_for(20);
  CHECK(cluster.findings.listed.size() == 5);
  CHECK(cluster.findings.omitted > 0);
  CHECK(cluster.stop());
  CHECK(cluster.findings.omitted + 5 == cluster.status().differences);
}

TEST_CASE_FIXTURE(RunningShadow, "a shadow that cannot read the members shows that, and its result is incomplete") {
  for (auto& link : backup.conditions().member_links) link.break_percent = 100;
  run_for(10);
  CHECK(status().problem.contains("the connection was reset"));
  CHECK(lag_s() >= 9);
  backup.conditions().member_links[2] = {};
  REQUIRE(catch_up());
  CHECK(status().problem.empty());
  backup.conditions().member_links[2].break_percent = 100;
  check_error(stop(), ErrorCode::incomplete, "the connection was reset");
}

TEST_CASE_FIXTURE(RunningShadow, "a shadow that is stopped while it lags is incomplete") {
  other.is_paused = true;
  run_for(10);
  CHECK(lag_s() >= 9);
  check_error(stop(), ErrorCode::incomplete, "before it had caught up");
}

TEST_CASE("a shadow that is stopped within a long download compares what the backup has got since") {
  RunningShadow cluster({.reads_backup = true});
  cluster.other.is_paused = true;
  cluster.run_for(4);
  cluster.other.hangs_at = cluster.members.oracle().committed_index();
  cluster.run_for(4);
  cluster.other.is_paused = false;
  cluster.run_for(4);
  const std::uint64_t committed = cluster.members.oracle().committed_index();
  cluster.run_for(4);
  cluster.other.hangs_at = 0;
  CHECK(cluster.stop());
  CHECK(cluster.status().last.batch >= committed);
}

TEST_CASE("a shadow continues from a later snapshot after a crash, a hang or pruned batches") {
  RunningShadow cluster({.snapshot_every_bytes = 100'000});
  const std::uint64_t batch = cluster.members.oracle().committed_index() + 10;
  std::vector<std::uint64_t> crashes;
  SUBCASE("crash") {
    cluster.other.crashes_at = batch;
    crashes.push_back(batch);
  }
  SUBCASE("hang") {
    cluster.other.hangs_at = batch;
  }
  SUBCASE("pruned") {
    cluster.baseline.is_paused = true;
    const auto have_pruned = [&] {
      for (std::uint32_t i = 0; i != cluster.members.size(); ++i) {
        const std::string offer = must(cluster.members.at(i).node().backup_source()->answer("/backup", {}));
        if (must(BackupOffer::decode(offer)).first_batch < batch + 200) return false;
      }
      return true;
    };
    for (int i = 0; i != 400 && !have_pruned(); ++i) cluster.run_for(5);
    cluster.baseline.is_paused = false;
  }
  REQUIRE(cluster.run_until([&] { return cluster.status().uncompared_batches != 0; }));
  REQUIRE(cluster.catch_up());
  check_error(cluster.stop(), ErrorCode::incomplete, "the comparison lacks");
  CHECK(cluster.findings.batches["crash"] == crashes);
  cluster.check_findings();
}

TEST_CASE_FIXTURE(RunningShadow, "a shadow reports once that only the hashes of the builds differ") {
  other.has_other_hashes = true;
  REQUIRE(run_until([&] { return status().differences != 0; }));
  const std::uint64_t first = status().verified_batch;
  REQUIRE(run_until([&] { return status().verified_batch > first; }));
  CHECK(findings.batches["hashes"].size() == 1);
}

TEST_CASE_FIXTURE(RunningShadow, "a shadow ends if its baseline does not reproduce the cluster's hashes") {
  baseline.has_other_hashes = true;
  other.has_other_hashes = true;
  REQUIRE(run_until([&] { return shadow->outcome().has_value(); }));
  check_error(*shadow->outcome(), ErrorCode::incomplete, "does not reproduce the cluster's hashes");
}

TEST_CASE_FIXTURE(RunningShadow, "a shadow ends if the cluster is rolled back") {
  std::vector<MemoryDisk> disks;
  for (std::uint32_t i = 0; i != members.size(); ++i) disks.push_back(members.at(i).disk().copy());
  run_for(5);
  restart_members([&] {
    for (std::uint32_t i = 0; i != members.size(); ++i) members.replace_disk(i, std::move(disks[i]));
    members.oracle() = ClusterOracle();
  });
  REQUIRE(run_until([&] { return shadow->outcome().has_value(); }));
  check_error(*shadow->outcome(), ErrorCode::incompatible, "rolled back");
}

}  // namespace lockstep::shadow_simulation_test
