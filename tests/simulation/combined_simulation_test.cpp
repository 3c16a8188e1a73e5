// SPDX-License-Identifier: Apache-2.0
// Each seed draws a subset of the features, durability modes and faults, and all oracles always run. A run that omits
// some features goes deeper into the others (Groce et al., "Swarm Testing", ISSTA 2012).
#include <bitset>

#include "base/testing/skip.hpp"
#include "protocols/http/websocket.hpp"
#include "tests/simulation/blocked_users.hpp"
#include "tests/simulation/divergence_incidents.hpp"
#include "tests/simulation/greedy_user.hpp"
#include "tests/simulation/linked_groups.hpp"
#include "tests/simulation/token_client.hpp"
#include "tests/simulation/upgrade_incidents.hpp"
#include "tests/simulation/watcher.hpp"
#include "tests/simulator/simulated_operator.hpp"

namespace lockstep::combined_simulation_test {

using namespace lockstep::linked_groups;
using Crash = SimulatedMembers::Crash;
using wire::FrameKind;

enum Feature : std::size_t {
  transactions,
  calls,
  timers,
  hostile_sessions,
  streams,
  links,
  snapshots,
  late_syncs,
  standalone,
  sleeping,
  kills,
  network_faults,
  disk_faults,
  clock_faults,
  volume_failures,
  site_power_cuts,
  maintenance,
  crashing_handler,
  websockets,
  rate_limits,
  live_queries,
  signed_tokens,
  nondeterminism,
  greedy_user,
  blocked_users,
  tight_budget,
  raft_thread,
  compaction,
  upgrades,
  hosted_objects,
  feature_count
};
constexpr const char* feature_names[feature_count] = {
    "transactions",  "calls",        "timers",          "hostile_sessions", "streams",        "links",
    "snapshots",     "late_syncs",   "standalone",      "sleeping",         "kills",          "network_faults",
    "disk_faults",   "clock_faults", "volume_failures", "site_power_cuts",  "maintenance",    "crashing_handler",
    "websockets",    "rate_limits",  "live_queries",    "signed_tokens",    "nondeterminism", "greedy_user",
    "blocked_users", "tight_budget", "raft_thread",     "compaction",       "upgrades",       "hosted_objects"};
using Features = std::bitset<feature_count>;

void inject_relay_fault(LinkedGroups& linked) {
  const std::size_t index = linked.below(linked.relays.size());
  std::unique_ptr<RelayProcess>& process = linked.relays[index];
  if (process == nullptr) return linked.start_relay(index);
  switch (linked.below(8)) {
    case 0:
    case 1:
      return process.reset();
    case 2:
      process->clients[linked.below(2)].is_partitioned = true;
      return;
    case 3:
      process->paused_until = linked.now() + 1ms * linked.below(700);
      return;
    case 4:
      process->clients[linked.below(2)].change_percent = linked.below(3) * 30;
      return;
    default:
      for (GroupClient& client : process->clients) client.is_partitioned = false;
  }
}

/// Opens, moves, uses and closes short sessions on several connections, in any order.
class HostileClient {
 public:
  HostileClient(LinkedGroups& linked, std::size_t group)
      : linked_(linked), group_(group), connections_(3, RawConnection(linked.groups[group])) {}

  /// Once the load has ended, the owner is dead. Only a stranger, who lacks the secret, then asks for the session.
  void step() {
    const auto leader = linked_.below(linked_.has_load ? 6 : 400) == 0 ? linked_.groups[group_].leader() : std::nullopt;
    if (!leader) return;
    for (RawConnection& each : connections_)
      for (const ReadFrame& received : each.read())
        if (received.header.kind == FrameKind::hello_ok) latest_ = received.as<wire::HelloOk>();
    RawConnection& connection = connections_[linked_.below(connections_.size())];
    const auto greet = [&](std::uint64_t session, std::uint64_t secret) {
      connection.open(*leader, linked_.below(3));
      connection.send(hello_frame({.capabilities = wire::capability_sessions | wire::capability_heartbeats,
                                   .resume_session = session,
                                   .resume_secret = secret}));
    };
    switch (linked_.has_load ? linked_.below(8) : 0) {
      case 0:
        return greet(latest_.session, ~latest_.session_secret);
      case 1:
        return greet(0, 0);
      case 2:
        return greet(latest_.session, latest_.session_secret);
      case 3:
        return connection.send(frame({.kind = FrameKind::goodbye}, ""));
      case 4:
        return connection.send(frame({.kind = FrameKind::unsubscribe, .request = 1}, ""));
      default:
        connection.send(frame({.kind = FrameKind::request,
                               .request = ++requests_,
                               .message_type = message_id<regions::Transfer>,
                               .actor_type = name_id(Office::name)},
                              text_in(linked_.new_transfer(group_, 0, "session"))));
    }
  }

 private:
  LinkedGroups& linked_;
  std::size_t group_;
  std::vector<RawConnection> connections_;
  wire::HelloOk latest_;
  std::uint64_t requests_ = 0;
};

/// Follows both streams of one office, on any member.
class Subscriber {
 public:
  Subscriber(LinkedGroups& linked, std::size_t group)
      : linked_(linked), members_(linked.groups[group]), results_(linked.results[group]), connection_(members_) {}

  void step() {
    if (!connection_.is_open() && linked_.below(100) == 0) subscribe();
    for (const ReadFrame& received : connection_.read()) {
      if (received.header.message_type != message_id<regions::Credited>) continue;
      if (received.header.kind != FrameKind::stream_item)
        return members_.oracle().report_violation(invariant::results_are_final,
                                                  "a subscriber got the reply to another client's request");
      std::uint64_t digest = 0;
      std::memcpy(&digest, received.payload.data() + sizeof(wire::StreamItem), sizeof digest);
      (received.header.request == name_id("outbox") ? results_.held : results_.acknowledged).insert(digest);
    }
  }

 private:
  void subscribe() {
    connection_.open(static_cast<std::uint32_t>(linked_.below(members_.size())), 0);
    connection_.send(hello_frame({}));
    const wire::Subscribe body{{}, StreamStart::oldest, 1U << 30U};
    for (const std::uint32_t stream : {name_id("feed"), name_id("outbox")})
      connection_.send(frame({.kind = FrameKind::subscribe,
                              .request = stream,
                              .message_type = stream,
                              .actor_type = name_id(Office::name)},
                             text_in(object_bytes(body))));
  }

  LinkedGroups& linked_;
  SimulatedMembers& members_;
  Results& results_;
  RawConnection connection_;
};

Setup setup_of(const Features& has, std::uint64_t seed) {
  Setup setup{.has_transactions = has[transactions], .payments = {"note"}};
  for (const auto& [feature, payment] : {std::pair(transactions, "invoke"), {calls, "call"}, {timers, "timer"}})
    if (has[feature]) setup.payments.push_back(payment);
  if (has[compaction]) setup.payments.push_back("draft");
  if (has[hosted_objects]) setup.payments.push_back("hosted");
  if (has[links]) setup.payments.resize(3 * setup.payments.size(), "link");
  for (GroupSetup& group : setup.groups) {
    group.durability = has[late_syncs] ? Durability::write : Durability::fsync;
    group.snapshot_every_bytes = has[snapshots] ? 600'000 : 0;
  }
  setup.has_websockets = has[websockets];
  setup.has_signed_tokens = has[signed_tokens];
  setup.has_few_resources = has[greedy_user];
  setup.has_tight_budget = has[tight_budget];
  setup.has_raft_thread = has[raft_thread];
  setup.has_many_shards = has[upgrades];
  if (has[rate_limits]) setup.rate_limit = 200;
  if (has[standalone]) setup.groups[1].size = 0;
  if (seed % 2 == 0) setup.groups[1].durability = has[standalone] ? Durability::none : Durability::fsync;
  return setup;
}

/// The clients, faults and operator of one group.
class Site {
 public:
  Site(LinkedGroups& linked, std::size_t group, const Features& has)
      : linked_(linked),
        group_(group),
        members_(linked.groups[group]),
        has_(has),
        hostile_(linked, group),
        subscriber_(linked, group),
        watcher_(linked, group, has[websockets]),
        injector_(members_, linked.below(UINT64_MAX), [](std::uint32_t) {},
                  {has[kills], has[network_faults], has[disk_faults], has[clock_faults], has[volume_failures]}),
        operator_(members_, linked.below(UINT64_MAX), [](std::uint32_t) {}) {
    members_.set_idling(has[sleeping] ? SimulatedMembers::Idling::sleep : SimulatedMembers::Idling::spin);
    if (has[signed_tokens]) token_client_.emplace(linked, group, has[websockets], !has[clock_faults]);
    if (has[blocked_users]) users_.emplace(members_, linked.below(UINT64_MAX));
    if (is_standalone()) members_.oracle().disable_state_checks();  // The final replay compares its hashes.
  }

  void step() {
    if (has_[hostile_sessions]) hostile_.step();
    if (has_[streams]) subscriber_.step();
    if (has_[live_queries]) watcher_.step();
    if (token_client_) token_client_->step();
    step_operator();
  }

  void step_operator() {
    if (linked_.below(200) == 0) supervise();
    if (has_[compaction] && linked_.has_load && linked_.below(100) == 0) request_compaction();
    step_blocks();
  }

  /// Asks any member to compact an office or the link.
  void request_compaction() {
    const auto member = static_cast<std::uint32_t>(linked_.below(members_.size()));
    const ClusterHandler handler =
        members_.is_up(member) ? members_.at(member).node().admin_handlers().cluster : nullptr;
    if (!handler) return;
    const std::string actor = linked_.below(2) == 0 ? fmt::format("office/{}", linked_.below(offices))
                                                    : fmt::format("{}/{}", link_name(), group_names[1 - group_]);
    handler("compact", {{"actor", actor}});
  }

  void step_blocks() {
    if (!users_ || !linked_.has_load) return;
    users_->step();
    const Principal user = 1 + linked_.below(BlockedUsers::count);
    if (linked_.below(500) == 0 && users_->is_confirmed(user)) users_->change(user, linked_.below(2) == 0);
  }

  void inject_faults() {
    if (has_[site_power_cuts] && linked_.below(2000) == 0) cut_power();
    if (!is_standalone()) {
      injector_.step();
      if (has_[maintenance]) operator_.step();
    } else if (members_.is_up(0) && linked_.below(1500) == 0) {
      const bool fails_volume = linked_.below(2) == 0;
      if (has_[fails_volume ? volume_failures : kills])
        members_.kill(0, fails_volume ? Crash::volume_failure : Crash::process_crash);
    }
  }

  void stop_faults() {
    has_faults_ = false;
    injector_.stop();
  }
  void finish_maintenance() {
    if (!linked_.run_until([&] { return operator_.finish(); }))
      members_.oracle().report_violation(invariant::convergence, "a membership change or shutdown did not complete");
  }

  /// Crashes the running member, if it belongs to this group.
  void on_poison(const Context& cx) {
    if (!members_.running_member() || cx.now() <= fixed_until_) return;
    crashed_at_ = std::max(crashed_at_, cx.now());
    // The crash handler lets the journal store what the node has acknowledged.
    if (members_.durability() == Durability::none) members_.stall_in_handler(30'000'000, [] {});
    members_.crash_in_handler(Crash::process_crash);
  }

  void check_clients(Totals& totals) {
    if (token_client_) token_client_->check(totals);
    if (has_[live_queries]) watcher_.check_last_result();
    totals["watched_results"] += watcher_.results;
    totals["replaced_learners"] += replaced_learners_;
    if (has_[tight_budget])
      totals["spent_budgets"] += linked_.leader_metric(group_, "lockstep_poll_budgets_spent_total");
    if (has_[compaction]) {
      totals["compacted_offices"] += compactions_of(Office::name);
      if (has_[hosted_objects]) totals["tallies_compacted"] += compactions_of(Office::name);
      totals["compacted_links"] += compactions_of(link_name());
    }
    check_blocks(totals);
  }

  void check_blocks(Totals& totals) {
    if (!users_) return;
    if (linked_.may_have_undone(group_)) users_->repeat_changes();
    users_->forget_answers();
    const auto have_all_answered = [&] {
      users_->step();
      return users_->have_all_answered();
    };
    if (!linked_.run_until(have_all_answered, 5s))
      members_.oracle().report_violation(invariant::blocks_hold, "a member has not answered a user");
    if (!users_->failure().empty()) members_.oracle().report_violation(invariant::blocks_hold, users_->failure());
    for (const auto& [name, count] : std::exchange(users_->totals, {})) totals[name] += count;
  }

  [[nodiscard]] std::int64_t replaced_learners() const { return replaced_learners_; }

  void check_outages() {
    constexpr std::size_t max_skips = 4;  // A jump of the clocks can end a ban early.
    MemoryDisk disk = linked_.leader_disk(group_);
    const std::size_t skips = must(read_skips(disk, "/node")).all.size();
    if (skips > max_skips) members_.oracle().report_violation(invariant::few_outages, pluralize(skips, "skip"));
  }

 private:
  using Time = decltype(std::declval<Context>().now());

  [[nodiscard]] bool is_standalone() const { return members_.size() == 1; }

  [[nodiscard]] static const char* link_name() { return program().actor(detail::link_type)->name; }
  [[nodiscard]] std::int64_t compactions_of(const char* type) {
    return linked_.leader_metric(group_, fmt::format("lockstep_arena_compactions_total{{type=\"{}\"}}", type));
  }

  void supervise() {
    bool is_halted = false;
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (members_.has_outlived_loss(i)) erase_directory(i);
      if (!members_.is_up(i) && !members_.is_retired(i) && (!has_faults_ || is_standalone() || linked_.below(8) == 0))
        members_.start(i);
      is_halted |= has_halted(i);
    }
    if (!is_halted) working_at_ = linked_.now();
    if (linked_.now() - working_at_ > 1s) deploy_fix();
    if (is_standalone() && members_.is_up(0))
      linked_.may_have_lost[group_] |= must(load_hard_state(members_.at(0).disk(), "/node")).resumed_after_index != 0;
  }

  void erase_directory(std::uint32_t member) {
    members_.trace("the operator erases the directory of node {}", member + 1);
    if (members_.is_up(member)) members_.kill(member, Crash::process_crash);
    members_.replace_disk(member, MemoryDisk(member));
    ++replaced_learners_;
  }

  [[nodiscard]] bool has_halted(std::uint32_t member) {
    return members_.is_up(member) && members_.at(member).node().health().why_failing(ready_check).contains("halted");
  }

  /// A halt lasts if a member cannot prove that it has released nothing. The fix covers only the calls so far.
  void deploy_fix() {
    members_.trace("the operator deploys a fix");
    fixed_until_ = crashed_at_;
    working_at_ = linked_.now();
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      members_.raise_handler_timeout(i);
      if (has_halted(i) && !members_.may_fail(i)) members_.kill(i, Crash::process_crash);
    }
  }

  /// Does nothing while a member recovers, because its own loss and that of all others could need an operator.
  void cut_power() {
    for (std::uint32_t i = 0; i != members_.size(); ++i)
      if (!members_.tolerates_power_cut(i)) return;
    if (members_.durability() != Durability::fsync) members_.oracle().allow_reported_loss();
    for (std::uint32_t i = 0; i != members_.size(); ++i)
      if (members_.is_up(i)) members_.kill(i, Crash::power_cut);
  }

  LinkedGroups& linked_;
  std::size_t group_;
  SimulatedMembers& members_;
  Features has_;
  HostileClient hostile_;
  Subscriber subscriber_;
  Watcher watcher_;
  std::optional<TokenClient> token_client_;
  std::optional<BlockedUsers> users_;
  FaultInjector injector_;
  SimulatedOperator operator_;
  bool has_faults_ = true;
  std::int64_t replaced_learners_ = 0;
  client::Instant working_at_;
  Time crashed_at_;
  Time fixed_until_;
};

/// Adds the run's work to `totals`. Returns the first violation, or an empty string.
std::string run_seed(std::uint64_t seed, const Features& has, Totals& totals) {
  constexpr std::chrono::nanoseconds skews[] = {0ms, 3ms, -3ms, 60ms, -200ms};
  constexpr std::uint64_t steps = 8000;
  tally_coverage.clear();
  const Setup setup = setup_of(has, seed);
  LinkedGroups linked(seed, skews[seed % std::size(skews)], has[links] ? 1 + seed % 3 : 0, setup);
  Site sites[] = {{linked, 0, has}, {linked, 1, has}};
  linked.run_until([&] { return std::min(linked.replies[0], linked.replies[1]) > 50; });
  std::optional<GreedyUser> greedy;
  if (has[greedy_user]) greedy.emplace(linked, totals);
  linked.before_step = [&] {
    std::ranges::for_each(sites, &Site::step);
    if (greedy) greedy->step();
  };
  before_credit = [&](const regions::Credit& credit, const Context& cx) {
    if (credit.cents() != poison_cents) return;
    for (Site& site : sites) site.on_poison(cx);
  };
  if (greedy) greedy->take_everything();
  const std::uint64_t poison_step = has[crashing_handler] ? linked.below(steps) : steps;
  for (std::uint64_t step = 0; step != steps && linked.violation().empty(); ++step) {
    // Both groups need a leader for a call to cross, so each then gets half of the usual faults.
    sites[step % 2].inject_faults();
    if (!has[links]) sites[1 - step % 2].inject_faults();
    if (has[links] && linked.below(300) == 0) inject_relay_fault(linked);
    if (step == poison_step) linked.send_transfer(linked.below(2), "poison");
    linked.step();
  }
  totals["tallies_loaded_after_faults"] += tally_coverage["tallies_loaded"];
  linked.has_load = false;
  std::ranges::for_each(sites, &Site::stop_faults);
  linked.align_clocks();
  std::ranges::for_each(sites, &Site::finish_maintenance);
  if (has[links]) linked.start_relay(0);
  const std::int64_t early_saves = totals["early_saves"];
  for (const auto& [field, value] : linked.drain()) totals[field] += value;
  if (!has[compaction]) CHECK(totals["early_saves"] == early_saves);
  if (linked.violation().empty()) std::ranges::for_each(sites, &Site::check_outages);
  for (std::size_t group = 0; group != 2; ++group) {
    sites[group].check_clients(totals);
    totals["limited"] += std::ssize(linked.results[group].limited);
    totals["held_events"] += std::ssize(linked.results[group].held);
    totals["lost_batches"] += static_cast<std::int64_t>(linked.groups[group].oracle().lost_entries());
  }
  if (greedy && linked.violation().empty()) greedy->check(!has[clock_faults]);
  greedy.reset();
  // This comes late, because it turns off the oracle that compares the members' hashes.
  if (has[nondeterminism] && linked.violation().empty()) {
    const FaultKinds faults{has[kills], has[network_faults], false, false, has[volume_failures]};
    const std::size_t group = linked.below(2);
    linked.before_step = [&] { sites[group].step_blocks(); };
    DivergenceIncidents(linked, group, faults, totals).run();
    sites[group].check_blocks(totals);
  }
  if (has[upgrades] && linked.violation().empty()) {
    linked.before_step = [&] { std::ranges::for_each(sites, &Site::step_operator); };
    UpgradeIncidents(linked, linked.below(2), totals).run();
  }
  for (const auto& [event, count] : tally_coverage) totals[event] += count;
  return linked.violation();
}

/// LOCKSTEP_SEED=N runs only seed N. LOCKSTEP_SEEDS=N runs N seeds starting at LOCKSTEP_FIRST_SEED.
TEST_CASE("the guarantees hold when features meet") {
  const std::uint64_t one = from_environment("LOCKSTEP_SEED", 0);
  const std::uint64_t first = one != 0 ? one : from_environment("LOCKSTEP_FIRST_SEED", 1);
  const std::uint64_t seeds = one != 0 ? 1 : from_environment("LOCKSTEP_SEEDS", 40);
  if (!http::WebSockets::is_available()) report_skip("lockstep was built without wslay, so no seed uses WebSocket");
  if (!require_signed_tokens()) report_skip("lockstep was built without libjose, so no seed uses signed tokens");
  Totals totals;
  std::vector<std::uint64_t> meetings(feature_count * feature_count);
  for (std::uint64_t seed = first; seed != first + seeds; ++seed) {
    Features has(xxh3_64_of(seed, 0));
    std::string names;
    for (std::size_t i = 0; i != feature_count; ++i) {
      if (!has[i]) continue;
      names += fmt::format(" {}", feature_names[i]);
      for (std::size_t j = 0; j != feature_count; ++j) meetings[i * feature_count + j] += has[j] ? 1U : 0U;
    }
    if (!http::WebSockets::is_available()) has.reset(websockets);
    if (!require_signed_tokens()) has.reset(signed_tokens);
    INFO("LOCKSTEP_SEED=", seed, " with", names);
    const std::string violation = run_seed(seed, has, totals);
    CHECK_MESSAGE(violation.empty(), violation);
  }
  MESSAGE(seeds, " seeds: ", text_of(totals), "; each pair of features met in at least ", std::ranges::min(meetings));
  if (seeds < 40) return;
  CHECK(std::ranges::min(meetings) >= seeds / 20);
  CHECK(totals["answers"] > 100 * seeds);
  for (const char* count : {"full_links",
                            "skips",
                            "held_events",
                            "limited",
                            "watched_results",
                            "fetch_steps",
                            "lazily_loaded_actors",
                            "lossless_resumptions",
                            "breaks",
                            "disputes",
                            "bits_flipped_on_leaders",
                            "bits_flipped_on_followers",
                            "kills_in_trial",
                            "kills_in_catch_up",
                            "kills_in_pause",
                            "kills_in_switch",
                            "kills_among_waiting_actors",
                            "upgrades_of_waiting_actors",
                            "upgraded_offices",
                            "actors_kept_in_pause",
                            "actors_migrated_in_pause",
                            "denied_requests",
                            "denied_watches",
                            "evicted_connections",
                            "evicted_sessions",
                            "denied_requests_under_faults",
                            "denied_watches_under_faults",
                            "evicted_connections_under_faults",
                            "modest_replies",
                            "admitted_users",
                            "rejected_users",
                            "disconnected_users",
                            "compacted_offices",
                            "compacted_links",
                            "tallies_saved",
                            "tallies_undone",
                            "tallies_in_traps",
                            "tallies_in_failed_transactions",
                            "tallies_in_linked_calls",
                            "tallies_compacted",
                            "tallies_loaded_after_faults",
                            "tallies_loaded_lazily",
                            "tallies_upgraded",
                            "spent_budgets"})
    CHECK_MESSAGE(totals[count] > 0, std::string(count));
  if (require_signed_tokens()) CHECK(totals["resumed_with_new_token"] > seeds);
}

TEST_CASE("a standalone node catches up with a clock jump") {
  constexpr std::chrono::nanoseconds jump = 10min;
  LinkedGroups linked(1, 0ms, 1, {.groups = {GroupSetup(), GroupSetup{.size = 0}}});
  SimulatedMembers& cluster = linked.groups[0];
  linked.groups[1].oracle().disable_state_checks();  // The final replay compares its hashes.
  REQUIRE(linked.run_until([&] { return std::min(linked.replies[0], linked.replies[1]) > 50; }));

  // The cluster follows its wrong clocks after 5 s. Its calls then wait for the time of the standalone node.
  for (std::uint32_t i = 0; i != cluster.size(); ++i) cluster.set_clock(i, jump.count(), 0);
  linked.run_for(7s);
  for (std::uint32_t i = 0; i != cluster.size(); ++i) cluster.reset_clock(i);
  linked.align_clocks();
  linked.drain();
  CHECK(linked.violation() == "");
  CHECK(linked.drain_time > 60s);
}

TEST_CASE("a learner that outlives a loss is replaced") {
  const Features has = Features().set(late_syncs);
  LinkedGroups linked(1, 0ms, 0, setup_of(has, 1));
  SimulatedMembers& members = linked.groups[0];
  Site site(linked, 0, has);
  site.stop_faults();
  linked.before_step = [&] { site.step(); };
  REQUIRE(linked.run_until([&] { return linked.replies[0] > 50; }));

  const std::uint32_t learner = members.join();
  cluster::MembershipChanger& changer = *members.at(members.leader().value()).node().membership_changer();
  REQUIRE(changer.post({.node = learner + 1, .address = SimulatedMembers::address(learner)}));

  // Only the voters lose their power. Some cuts take a batch that the learner has executed.
  const auto may_cut_power = [&] {
    const auto status = members.is_up(learner) ? members.status(learner) : std::nullopt;
    const auto leader = members.leader();
    const bool is_current = status && leader && status->applied_index == members.status(*leader)->commit_index;
    return is_current && members.tolerates_power_cut(learner);
  };
  members.oracle().allow_reported_loss();
  for (int cuts = 0; cuts != 100 && site.replaced_learners() == 0; ++cuts) {
    REQUIRE_MESSAGE(linked.run_until(may_cut_power), linked.violation());
    for (std::uint32_t voter = 0; voter != learner; ++voter) members.kill(voter, Crash::power_cut);
    linked.run_for(1s);
  }
  CHECK(site.replaced_learners() != 0);

  linked.drain();
  CHECK(linked.violation() == "");
}

TEST_CASE("replies continue a hosted object that a break has kept as its rebuild left it") {
  if (!http::WebSockets::is_available() || !require_signed_tokens())
    return report_skip("lockstep was built without wslay or libjose, which this seed uses");
  constexpr std::uint64_t seed = 4;
  Totals totals;
  CHECK(run_seed(seed, Features(xxh3_64_of(seed, 0)), totals) == "");
  CHECK(totals["rebuilt_digests"] != 0);
}

TEST_CASE("a call from a timer that crashes each second leaves most of an hour to other requests") {
  LinkedGroups linked(1, 0ms, 0, {.groups = {GroupSetup(), GroupSetup{.size = 0}}});
  SimulatedMembers& members = linked.groups[0];
  linked.has_load = false;
  std::uint64_t crashes = 0;
  before_credit = [&](const regions::Credit&, const Context&) {
    if (!members.running_member()) return;
    ++crashes;
    members.crash_in_handler(Crash::process_crash);
  };
  linked.before_step = [&] {
    for (SimulatedMembers& each : linked.groups) each.clock().advance(8'000'000);
  };
  REQUIRE(linked.run_until([&] { return members.all_caught_up(); }));
  linked.send_transfer(0, "forever");
  const std::uint64_t seconds = from_environment("LOCKSTEP_SECONDS", 3600);
  for (std::uint64_t second = 0; second != seconds && crashes < 200; ++second) {
    for (std::uint32_t i = 0; i != members.size(); ++i)
      if (!members.is_up(i)) members.start(i);
    linked.send_transfer(0, "note");
    linked.run_for(1s);
  }
  MESSAGE(linked.replies[0], " of ", seconds + 1, " requests were served, with ", crashes, " crashes");
  REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
  CHECK(crashes > 12);  // The bans expire.
  CHECK(linked.replies[0] > seconds * 9 / 10);
}

}  // namespace lockstep::combined_simulation_test
