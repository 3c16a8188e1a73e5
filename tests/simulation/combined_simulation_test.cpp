// SPDX-License-Identifier: Apache-2.0
// Each seed draws a subset of the features, durability modes and faults, and all oracles always run. A run that omits
// some features goes deeper into the others (Groce et al., "Swarm Testing", ISSTA 2012).
//
// One loop steps all clients, incidents and faults, so any of them may strike during any other. The faults come in
// storms, and the calm between two storms lets an incident reach its next phase.
#include <bitset>

#include "base/testing/skip.hpp"
#include "protocols/http/websocket.hpp"
#include "tests/simulation/backup_incidents.hpp"
#include "tests/simulation/blocked_users.hpp"
#include "tests/simulation/crash_incidents.hpp"
#include "tests/simulation/divergence_incidents.hpp"
#include "tests/simulation/greedy_user.hpp"
#include "tests/simulation/linked_groups.hpp"
#include "tests/simulation/node_bugs.hpp"
#include "tests/simulation/overlaps.hpp"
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
  backups,
  one_address,
  confirmed_skips,
  feature_count
};
constexpr const char* feature_names[feature_count] = {
    "transactions",  "calls",        "timers",          "hostile_sessions", "streams",        "links",
    "snapshots",     "late_syncs",   "standalone",      "sleeping",         "kills",          "network_faults",
    "disk_faults",   "clock_faults", "volume_failures", "site_power_cuts",  "maintenance",    "crashing_handler",
    "websockets",    "rate_limits",  "live_queries",    "signed_tokens",    "nondeterminism", "greedy_user",
    "blocked_users", "tight_budget", "raft_thread",     "compaction",       "upgrades",       "hosted_objects",
    "backups",       "one_address",  "confirmed_skips"};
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
      : linked_(linked), members_(linked.groups[group]), told_(linked.results[group].told), connection_(members_) {}

  void step() {
    if (!connection_.is_open() && linked_.below(100) == 0) subscribe();
    for (const ReadFrame& received : connection_.read()) {
      if (received.header.message_type != message_id<regions::Credited>) continue;
      if (received.header.kind != FrameKind::stream_item)
        return members_.oracle().report_violation(invariant::results_are_final,
                                                  "a subscriber got the reply to another client's request");
      std::uint64_t digest = 0;
      std::memcpy(&digest, received.payload.data() + sizeof(wire::StreamItem), sizeof digest);
      received.header.request == name_id("outbox") ? told_.note_held_event(digest) : told_.note_view(digest);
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
  ToldResults& told_;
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
  // A change of leader closes the forwarded connections, which the oracle of the greedy user takes for an eviction.
  setup.groups[0].has_one_address = has[one_address] && !has[greedy_user];
  setup.groups[1].has_one_address = has[one_address] && !has[standalone];
  setup.has_many_shards = has[upgrades];
  setup.keeps_journal = has[confirmed_skips];
  if (has[rate_limits]) setup.rate_limit = 200;
  if (has[standalone]) setup.groups[1].size = 0;
  if (seed % 2 == 0) setup.groups[1].durability = has[standalone] ? Durability::none : Durability::fsync;
  return setup;
}

/// The number of steps in which incidents begin and faults strike.
constexpr std::uint64_t eventful_steps = 20'000;

/// The clients, incidents, faults and operator of one group.
class Site {
 public:
  /// Only the group that `has_incidents` is upgraded, diverges and has a backup.
  Site(LinkedGroups& linked, std::size_t group, const Features& has, bool has_incidents, Totals& totals)
      : linked_(linked),
        group_(group),
        members_(linked.groups[group]),
        has_(has),
        totals_(totals),
        hostile_(linked, group),
        subscriber_(linked, group),
        watcher_(linked, group, has[websockets]),
        injector_(members_, linked.below(UINT64_MAX), [](std::uint32_t) {},
                  {has[kills], has[network_faults], has[disk_faults], has[clock_faults], has[volume_failures]}),
        operator_(members_, linked.below(UINT64_MAX), [](std::uint32_t) {}),
        divergences_(linked, group, totals, [this] { operator_.forget_copies(); }),
        crashes_(linked, group, divergences_, totals, has[confirmed_skips]),
        upgrades_(linked, group, totals) {
    members_.set_idling(has[sleeping] ? SimulatedMembers::Idling::sleep : SimulatedMembers::Idling::spin);
    if (has[signed_tokens]) token_client_.emplace(linked, group, has[websockets], !has[clock_faults]);
    if (has[blocked_users]) users_.emplace(members_, linked.below(UINT64_MAX));
    if (has[backups] && has_incidents) backup_.emplace(linked, group, totals);
    if (is_standalone()) members_.oracle().disable_state_checks();  // The final replay compares its hashes.
    if (has_incidents) plan_incidents();
  }

  /// Steps the clients, the incidents in progress and the operator.
  void step() {
    if (has_[hostile_sessions]) hostile_.step();
    if (has_[streams]) subscriber_.step();
    if (has_[live_queries]) watcher_.step();
    if (token_client_) token_client_->step();

    crashes_.step();
    divergences_.step();
    if (!divergences_.needs_calm()) divergences_.inject_restarts();
    upgrades_.step(/*may_kill=*/!divergences_.needs_calm());
    if (backup_) backup_->step();

    if (linked_.below(200) == 0) supervise();
    if (has_[compaction] && linked_.has_load && linked_.below(100) == 0) request_compaction();
    step_blocks();
  }

  /// Begins the incidents that are due at this step, and may inject a fault.
  void disturb(std::uint64_t step) {
    for (const auto& [planned_step, begin] : plan_)
      if (planned_step == step) begin();

    if (step == next_change_) {
      is_stormy_ = !is_stormy_;
      next_change_ += is_stormy_ ? 2000 + linked_.below(6000) : 500 + linked_.below(3000);
    }
    if (!is_stormy_ || divergences_.needs_calm()) {
      stop_faults();
      std::ignore = finish_maintenance();
    } else if (!has_[links] || step % 2 == group_) {
      // Both groups need a leader for a call to cross, so each then gets half of the usual faults.
      inject_faults();
    }
  }

  void stop_faults() {
    if (std::exchange(has_faults_, false) && !is_standalone()) injector_.stop();
  }
  /// Returns true once no task of the operator is left.
  [[nodiscard]] bool finish_maintenance() { return is_standalone() || operator_.finish(); }

  /// Returns the name of an incident that has not ended yet, or an empty string.
  [[nodiscard]] std::string unfinished() {
    const bool is_maintained = finish_maintenance();
    if (!divergences_.is_finished()) return "a divergence: " + divergences_.last_obstacle();
    if (crashes_.is_active()) return "a halt";
    if (!is_maintained) return "a membership change or shutdown";
    return upgrades_.is_finished() ? "" : "an upgrade: " + upgrades_.last_error();
  }

  /// Returns what has been going on since the last call.
  [[nodiscard]] Incidents take_incidents() {
    Incidents active;
    active[Incident::crash] = crashes_.is_active();
    active[Incident::divergence] = divergences_.is_active();
    active[Incident::upgrade] = upgrades_.is_active();
    active[Incident::membership_change] = operator_.is_changing_members();
    active[Incident::backup] = backup_ && backup_->is_active();
    active[Incident::forwarding] = linked_.is_forwarding(group_);
    active[Incident::network_fault] = injector_.lasting().network;
    active[Incident::disk_fault] = injector_.lasting().disks;
    active[Incident::clock_fault] = injector_.lasting().clocks;

    const bool commands[] = {crashes_.take_command(), divergences_.take_command(), operator_.is_commanding(),
                             std::exchange(has_commanded_, false)};
    active[Incident::command] = std::ranges::count(commands, true) != 0;
    const bool has_killed = std::exchange(kills_, injector_.stats().crashes) != injector_.stats().crashes;
    if (has_killed) has_killed_member_ = true;

    bool are_all_up = true;
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (!members_.is_up(i)) {
        are_all_up = are_all_up && members_.is_retired(i);
        continue;
      }
      const std::optional<consensus::Status> status = members_.status(i);
      if (!status || status->recovering || status->installing) active.set(Incident::repair);
    }

    // A kill lasts until all members run again.
    active[Incident::kill] = has_killed_member_;
    if (are_all_up) has_killed_member_ = false;
    return active;
  }

  void on_credit(const regions::Credit& credit, const Context& cx) { crashes_.on_credit(credit, cx); }
  void on_report(HistoryStep& step) {
    crashes_.on_report(step);
    divergences_.on_report(step);
  }
  void on_reading_digest(std::uint64_t& memory) { divergences_.flip_bit(memory); }

  /// Call once the group is quiet.
  void check() {
    crashes_.check();
    if (backup_) backup_->check();
    if (token_client_) token_client_->check(totals_);
    if (has_[live_queries]) watcher_.check_last_result();
    check_blocks();

    const Results& results = linked_.results[group_];
    totals_["watched_results"] += watcher_.results;
    totals_["replaced_learners"] += replaced_learners_;
    totals_["limited"] += std::ssize(results.limited);
    totals_["held_events"] += results.told.held_events();
    totals_["rebuilt_digests"] += results.told.rebuilt_digests();
    totals_["lost_batches"] += static_cast<std::int64_t>(members_.oracle().lost_entries());
    if (has_[tight_budget])
      totals_["spent_budgets"] += linked_.leader_metric(group_, "lockstep_poll_budgets_spent_total");
    if (has_[compaction]) {
      totals_["compacted_offices"] += compactions_of(Office::name);
      if (has_[hosted_objects]) totals_["tallies_compacted"] += compactions_of(Office::name);
      totals_["compacted_links"] += compactions_of(link_name());
    }
  }

  [[nodiscard]] std::int64_t replaced_learners() const { return replaced_learners_; }

 private:
  using CrashKind = CrashIncidents::Kind;

  /// The first incidents begin close together, so that they meet.
  void plan_incidents() {
    const std::uint64_t first = linked_.below(eventful_steps / 2);
    const auto plan = [&](std::uint64_t spread, std::function<void()> begin) {
      plan_.emplace_back(first + linked_.below(spread), std::move(begin));
    };

    if (has_[upgrades]) plan(4000, [this] { upgrades_.begin(); });
    if (has_[nondeterminism]) {
      plan(4000, [this] { divergences_.begin(/*is_witnessed=*/linked_.below(4) != 0); });
      plan(eventful_steps / 2, [this] { divergences_.begin(/*is_witnessed=*/linked_.below(2) != 0); });
    }
    if (has_[crashing_handler]) {
      plan(4000, [this] { crashes_.begin(CrashKind::call); });
      plan(8000, [this] { crashes_.begin(linked_.below(2) == 0 ? CrashKind::request : CrashKind::some_hosts); });
    }
    if (has_[confirmed_skips]) plan(4000, [this] { crashes_.begin(CrashKind::some_hosts); });
  }

  void inject_faults() {
    has_faults_ = true;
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

  /// Asks any member to compact an office or the link.
  void request_compaction() {
    const auto member = static_cast<std::uint32_t>(linked_.below(members_.size()));
    const ClusterHandler handler =
        members_.is_up(member) ? members_.at(member).node().admin_handlers().cluster : nullptr;
    if (!handler) return;
    const std::string actor = linked_.below(2) == 0 ? fmt::format("office/{}", linked_.below(offices))
                                                    : fmt::format("{}/{}", link_name(), group_names[1 - group_]);
    handler("compact", {{"actor", actor}}, admin_operator.name);
    has_commanded_ = true;
  }

  void step_blocks() {
    if (!users_ || !linked_.has_load) return;
    users_->step();
    const Principal user = 1 + linked_.below(BlockedUsers::count);
    if (linked_.below(500) != 0 || !users_->is_confirmed(user)) return;
    users_->change(user, linked_.below(2) == 0);
    has_commanded_ = true;
  }

  void check_blocks() {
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
    for (const auto& [name, count] : std::exchange(users_->totals, {})) totals_[name] += count;
  }

  [[nodiscard]] bool is_standalone() const { return members_.size() == 1; }

  [[nodiscard]] static const char* link_name() { return program().actor(detail::link_type)->name; }
  [[nodiscard]] std::int64_t compactions_of(const char* type) {
    return linked_.leader_metric(group_, fmt::format("lockstep_arena_compactions_total{{type=\"{}\"}}", type));
  }

  void supervise() {
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (members_.has_outlived_loss(i)) erase_directory(i);
      if (members_.has_missed_upgrade(i)) members_.kill(i, Crash::process_crash);
      if (members_.is_up(i) || members_.is_retired(i) || members_.is_rejected(i)) continue;
      if (!has_faults_ || is_standalone() || linked_.below(8) == 0) members_.start(i);
    }
  }

  void erase_directory(std::uint32_t member) {
    members_.trace("the operator erases the directory of node {}", member + 1);
    if (members_.is_up(member)) members_.kill(member, Crash::process_crash);
    members_.replace_disk(member, MemoryDisk(member));
    ++replaced_learners_;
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
  Totals& totals_;

  HostileClient hostile_;
  Subscriber subscriber_;
  Watcher watcher_;
  std::optional<TokenClient> token_client_;
  std::optional<BlockedUsers> users_;

  FaultInjector injector_;
  SimulatedOperator operator_;
  DivergenceIncidents divergences_;
  CrashIncidents crashes_;
  UpgradeIncidents upgrades_;
  std::optional<BackupIncidents> backup_;

  std::vector<std::pair<std::uint64_t, std::function<void()>>> plan_;  // Each incident, with its first step.
  std::uint64_t next_change_ = 0;                                      // The step at which a storm begins or ends.
  bool is_stormy_ = false;
  bool has_faults_ = false;
  bool has_commanded_ = false;
  bool has_killed_member_ = false;
  std::uint64_t kills_ = 0;
  std::int64_t replaced_learners_ = 0;
};

/// What the seeds of a run have covered.
struct Coverage {
  Totals totals;
  Overlaps overlaps;
};

/// Waits for the end of all incidents. They go on meeting each other, but no more faults strike.
void finish_incidents(LinkedGroups& linked, std::span<Site> sites) {
  std::ranges::for_each(sites, &Site::stop_faults);
  linked.align_clocks();
  if (!linked.relays.empty()) linked.start_relay(0);

  const auto is_finished = [](Site& site) { return site.unfinished().empty(); };
  const auto have_finished = [&] { return linked.below(50) == 0 && std::ranges::all_of(sites, is_finished); };
  linked.run_until(have_finished, 3s);
  linked.has_load = false;
  if (linked.run_until(have_finished, 30s)) return;

  for (std::size_t group = 0; group != sites.size(); ++group)
    if (const std::string incident = sites[group].unfinished(); !incident.empty())
      linked.groups[group].oracle().report_violation(invariant::convergence, "no end of " + incident);
}

/// Returns the first violation, or an empty string.
std::string run_seed(std::uint64_t seed, const Features& has, Coverage& coverage) {
  constexpr std::chrono::nanoseconds skews[] = {0ms, 3ms, -3ms, 60ms, -200ms};
  Totals& totals = coverage.totals;
  const std::int64_t earlier_skips = totals["confirmed_skips"];
  tally_coverage.clear();

  LinkedGroups linked(seed, skews[seed % std::size(skews)], has[links] ? 1 + seed % 3 : 0, setup_of(has, seed));
  const std::size_t eventful_group = linked.below(2);
  Site sites[] = {{linked, 0, has, eventful_group == 0, totals}, {linked, 1, has, eventful_group == 1, totals}};
  linked.run_until([&] { return std::min(linked.replies[0], linked.replies[1]) > 50; });
  std::optional<GreedyUser> greedy;
  if (has[greedy_user]) greedy.emplace(linked, totals);

  linked.before_step = [&] {
    std::ranges::for_each(sites, &Site::step);
    if (greedy) greedy->step();
    coverage.overlaps.note_step(sites[eventful_group].take_incidents());
  };
  before_credit = std::bind_front(&Site::on_credit, &sites[eventful_group]);
  before_report = std::bind_front(&Site::on_report, &sites[eventful_group]);
  before_reading_digest = std::bind_front(&Site::on_reading_digest, &sites[eventful_group]);
  if (greedy) greedy->take_everything();

  for (std::uint64_t step = 0; step != eventful_steps && linked.violation().empty(); ++step) {
    for (Site& site : sites) site.disturb(step);
    if (has[links] && linked.below(300) == 0) inject_relay_fault(linked);
    linked.step();
  }
  totals["tallies_loaded_after_faults"] += tally_coverage["tallies_loaded"];
  finish_incidents(linked, sites);

  const std::int64_t early_saves = totals["early_saves"];
  for (const auto& [field, value] : linked.drain()) totals[field] += value;
  if (!has[compaction] && !has[nondeterminism] && !has[upgrades] && totals["confirmed_skips"] == earlier_skips)
    CHECK(totals["early_saves"] == early_saves);
  for (Site& site : sites)
    if (linked.violation().empty()) site.check();
  if (greedy && linked.violation().empty()) greedy->check(!has[clock_faults]);

  totals["forwarded_replies"] += linked.forwarded_replies;
  for (const auto& [event, count] : tally_coverage) totals[event] += count;
  coverage.overlaps.end_seed();
  return linked.violation();
}

Features features_of(std::uint64_t seed) {
  Features has(xxh3_64_of(seed, 0));
  if (!http::WebSockets::is_available()) has.reset(websockets);
  if (!require_signed_tokens()) has.reset(signed_tokens);
  return has;
}

std::string names_of(const Features& has) {
  std::string names;
  for (std::size_t i = 0; i != feature_count; ++i)
    if (has[i]) names += fmt::format(" {}", feature_names[i]);
  return names;
}

/// The scenarios that a run of 100 seeds or more must reach.
constexpr std::array required_counts{"full_links",
                                     "skips",
                                     "held_events",
                                     "limited",
                                     "watched_results",
                                     "fetch_steps",
                                     "lazily_loaded_actors",
                                     "lossless_resumptions",
                                     "breaks",
                                     "witnessed_divergences",
                                     "unwitnessed_divergences",
                                     "requested_skips",
                                     "skips_with_breaks",
                                     "rejoining_members",
                                     "kept_states",
                                     "replayed_backups",
                                     "forwarded_replies",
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
                                     "spent_budgets"};

TEST_CASE("the guarantees hold when features meet") {
  const Seeds seeds = chosen_seeds(100);
  if (!http::WebSockets::is_available()) report_skip("lockstep was built without wslay, so no seed uses WebSocket");
  if (!require_signed_tokens()) report_skip("lockstep was built without libjose, so no seed uses signed tokens");

  Coverage coverage;
  const auto check_seed = [&](std::uint64_t seed) {
    const Features has = features_of(seed);
    INFO("LOCKSTEP_SEED=", seed, " with", names_of(has));
    const std::string violation = run_seed(seed, has, coverage);
    CHECK_MESSAGE(violation.empty(), violation);
  };
  for (const std::uint64_t seed : seeds) check_seed(seed);

  Totals& totals = coverage.totals;
  const Overlaps::Pair rarest = coverage.overlaps.rarest();
  MESSAGE(seeds.size(), " seeds: ", text_of(totals), "; the rarest overlap is that of ", rarest.names, ", in ",
          rarest.seeds);
  if (seeds.size() < 50) return;
  CHECK(totals["answers"] > 100 * seeds.size());
  if (require_signed_tokens()) CHECK(totals["resumed_with_new_token"] > seeds.size());

  if (seeds.size() < 100) return;
  CHECK(rarest.seeds >= seeds.size() / 100);

  // Some scenarios occur only once or twice in 100 seeds, so further seeds look for those that are missing.
  const auto has_occurred = [&](const char* count) { return totals[count] > 0; };
  for (std::uint64_t more = 0; more != 300 && !std::ranges::all_of(required_counts, has_occurred); ++more)
    check_seed(seeds.back() + 1 + more);
  for (const char* count : required_counts) CHECK_MESSAGE(has_occurred(count), std::string(count));
}

const Features skips_amid_faults = Features().set(confirmed_skips).set(kills).set(network_faults);

TEST_CASE("after a confirmed skip, only the results in its break change, and each journal replays to its hashes") {
  const Seeds seeds = chosen_seeds(15, 201);

  Coverage coverage;
  for (const std::uint64_t seed : seeds)
    CHECK_MESSAGE(run_seed(seed, skips_amid_faults, coverage) == "", "LOCKSTEP_SEED=", seed);
  if (seeds.size() > 1) CHECK(coverage.totals["skips_with_breaks"] > 0);
}

TEST_CASE("the break of a skip includes an earlier break that covers its batch") {
  require_scenario(253, [](std::uint64_t seed) {
    Coverage coverage;
    CHECK(run_seed(seed, features_of(seed).set(nondeterminism).set(confirmed_skips), coverage) == "");
    return coverage.totals["skips_within_breaks"] != 0;
  });
}

TEST_CASE("a member whose snapshot has the results that a skip changes does not execute from it") {
  require_scenario(2015, [](std::uint64_t seed) {
    Coverage coverage;
    CHECK(run_seed(seed, features_of(seed).set(snapshots).set(confirmed_skips), coverage) == "");
    return coverage.totals["snapshots_within_skips"] != 0;
  });
}

#ifdef SYMBOL_judge  // The program has node_bugs.cpp.
void require_detection(NodeBug bug, const Features& has, std::string_view violated, std::uint64_t known_seed) {
  require_scenario(known_seed, [&](std::uint64_t seed) {
    Coverage coverage;
    injected_bug = bug;
    const std::string violation = run_seed(seed, has, coverage);
    injected_bug = NodeBug::none;
    return violation.contains(violated) && run_seed(seed, has, coverage).empty();
  });
}

const Features divergences_amid_kills = Features().set(nondeterminism).set(kills);

TEST_CASE("planted fault: a confirmed skip has no break") {
  require_detection(NodeBug::omit_break_of_skip, skips_amid_faults, invariant::results_are_final, 201);
}

TEST_CASE("planted fault: a verdict excuses any member that is down") {
  require_detection(NodeBug::excuse_any_member, skips_amid_faults, invariant::results_are_final, 201);
}

TEST_CASE("planted fault: a member of an earlier epoch does not fetch the state") {
  require_detection(NodeBug::stay_in_earlier_epoch, divergences_amid_kills, invariant::convergence, 3);
}

TEST_CASE("planted fault: a break begins after the results that change") {
  require_detection(NodeBug::narrow_break, divergences_amid_kills, invariant::results_are_final, 3);
}

TEST_CASE("planted fault: a crash that must not be skipped gets no retry") {
  require_detection(NodeBug::omit_retry, skips_amid_faults, invariant::convergence, 201);
}
#endif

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
  Totals totals;
  Site site(linked, 0, has, /*has_incidents=*/false, totals);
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
  // These features rebuild the object often, and a seed with them is short.
  const Features has = Features()
                           .set(transactions)
                           .set(calls)
                           .set(timers)
                           .set(snapshots)
                           .set(standalone)
                           .set(nondeterminism)
                           .set(hosted_objects);
  require_scenario(39, [&](std::uint64_t seed) {
    Coverage coverage;
    CHECK(run_seed(seed, has, coverage) == "");
    return coverage.totals["rebuilt_digests"] != 0;
  });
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
  std::uint64_t last_crash_second = 0;
  for (std::uint64_t second = 0; second != seconds && crashes < 200; ++second) {
    const std::uint64_t crashes_before = crashes;
    for (std::uint32_t i = 0; i != members.size(); ++i)
      if (!members.is_up(i)) members.start(i);
    linked.send_transfer(0, "note");
    linked.run_for(1s);
    if (crashes != crashes_before) last_crash_second = second;
  }
  MESSAGE(linked.replies[0], " of ", seconds + 1, " requests were served, with ", crashes, " crashes");
  REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
  CHECK(last_crash_second > seconds / 2);  // The bans expire, and each lasts twice as long as the one before.
  CHECK(linked.replies[0] > seconds * 9 / 10);
}

}  // namespace lockstep::combined_simulation_test
