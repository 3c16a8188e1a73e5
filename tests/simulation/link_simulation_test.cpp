// SPDX-License-Identifier: Apache-2.0
// Runs two groups and their relays. Once the faults stop, all calls must complete. A replay of each group must then
// show that every call ran once, in order, and that no money was lost.
#include <doctest/doctest.h>

#include <deque>
#include <filesystem>

#include "backup/restore.hpp"
#include "base/temporary_directory.hpp"
#include "base/testing/results.hpp"
#include "base/text.hpp"
#include "base/text_file.hpp"
#include "clients/cpp/link.hpp"
#include "clients/cpp/relay.hpp"
#include "regions.hpp"
#include "replay/core/record_printer.hpp"
#include "replay/core/replayer.hpp"
#include "runtime/perimeter/authenticator.hpp"
#include "runtime/perimeter/credentials_file.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulator/fault_injector.hpp"

namespace lockstep::link_simulation_test {

using namespace lockstep::testing;
using namespace std::chrono_literals;
using Fault = DirectionStatus::Fault;

constexpr Principal relay_principal = 9;
constexpr const char* relay_token = "the relay's token";
constexpr const char* group_names[] = {"us", "eu"};
constexpr std::uint64_t offices = 3;

/// If set, an office calls this with each Credit.
std::function<void(const regions::Credit&)> before_credit;

/// Transfer::from names the office in its group. Credit::from does the same, and Credit::to numbers its calls.
struct Office {
  static constexpr auto name = "office";
  using Accepts = lockstep::Accepts<regions::Transfer>;
  using Receives = lockstep::Receives<regions::Credit, regions::Deposit>;
  using Calls = lockstep::Calls<Call<regions::Credit, regions::Credited>>;
  using Sends = lockstep::Sends<regions::Deposit>;
  using Schema = regions::DepositBinarySchema;

  std::int64_t cents = 0;  // May be negative, so the sum over all groups is 0.
  std::uint64_t calls = 0;
  Set<std::uint64_t> open_calls;
  Map<std::uint64_t, std::uint64_t> last_call_of;
  std::int64_t credited = 0, answers = 0, refunds = 0, full_links = 0, skips = 0;
  std::int64_t repeated_calls = 0, wrong_outcomes = 0;

  void on(const regions::Transfer& m, Context& cx) {
    cents -= m.cents();
    open_calls.insert(++calls);
    cx.call<regions::Credit>(ref<Office>(m.to()).in(m.region()), m.from(), calls, m.cents());
  }
  void on(const regions::Credit& m, Context& cx) {
    if (before_credit) before_credit(m);
    if (m.cents() % 10 == 0) return cx.refuse<regions::Refused>(regions::Reason::TooRich);
    if (std::exchange(last_call_of[m.from()], m.to()) >= m.to()) ++repeated_calls;
    ++credited;
    // The money arrives in a later round, which a restore must not cut off.
    cx.send<regions::Deposit>(ref<Office>(m.to() % offices), 0U, m.cents());
    cx.answer<regions::Credited>(m.to());
  }
  void on(const regions::Deposit& m, Context&) { cents += m.cents(); }
  void answered(const regions::Credit& m, const regions::Credited& answer, Context& cx) {
    if (open_calls.erase(m.to()) == 0 || answer.balance() != m.to() || cx.principal() != anonymous) ++wrong_outcomes;
    ++answers;
  }
  void failed(const regions::Credit& m, TrapKind why, Context&) {
    if (open_calls.erase(m.to()) == 0) ++wrong_outcomes;
    cents += m.cents();
    ++refunds;
    if (why == TrapKind::stream_full) ++full_links;
    if (why == TrapKind::skipped) ++skips;
  }
};

const Application& program() {
  return application<Office, GroupLink<relay_principal, 8192, Call<regions::Credit, regions::Credited>>>();
}

/// Does for a simulated group what AsyncClient does for a real one.
class GroupClient final : public RelayClient {
 public:
  GroupClient(SimulatedMembers& members, std::string token, std::uint64_t seed)
      : members_(members), token_(std::move(token)), random_(seed) {
    reset_session();
  }
  ~GroupClient() { disconnect(); }

  bool is_partitioned = false;  ///< No bytes move while this is set.
  std::uint64_t change_percent = 10;

  ClientResult<std::uint64_t> send(wire::FrameKind kind, const Address& to, std::uint32_t message_type,
                                   std::span<const std::byte> payload) override {
    wire::FrameHeader header{.kind = kind, .message_type = message_type};
    std::vector<std::byte> scratch;
    payload = client::address_frame(header, to, payload, scratch);
    if (kind == wire::FrameKind::request) session_.prepare_request(now());
    const std::uint64_t request = session_.send(header, payload);
    deadlines_[request] = now() + 4 * timeout;
    return request;
  }
  std::optional<AsyncClient::Completion> next_completion() override { return client::take_front(completions_); }
  bool take_change(const Address&) override { return random_() % 100 < change_percent; }
  [[nodiscard]] std::size_t in_flight() const { return deadlines_.size(); }

  void step() {
    if (session_.is_connected() && !is_same_process()) session_.on_disconnected("the member has crashed");
    if (!session_.is_connected()) connect();
    if (session_.is_connected() && !is_partitioned) transfer();
    const bool is_silent = session_.is_established()
                               ? !session_.pending().empty() && now() > session_.silence_deadline()
                               : now() > handshake_by_;
    if (session_.is_connected() && is_silent) {
      disconnect();
      session_.fail_over("timed out");
    }
    const bool has_failed = session_.state() == client::Session::State::failed;
    while (!deadlines_.empty() && (has_failed || deadlines_.begin()->second < now())) {
      const std::uint64_t request = deadlines_.begin()->first;
      session_.abandon(request);
      complete(request, std::unexpected(has_failed ? session_.error() : ClientError{.message = "timed out"}));
    }
    if (has_failed && completions_.empty()) reset_session();
  }

 private:
  static constexpr std::chrono::milliseconds timeout{300};

  [[nodiscard]] client::Instant now() const { return client::Instant(1ns * members_.clock().steady_ns()); }
  [[nodiscard]] bool is_same_process() const { return members_.is_up(member_) && members_.starts(member_) == start_; }
  [[nodiscard]] FakeNetwork& network() const { return members_.at(member_).network(perimeter_); }

  void reset_session() {
    session_ = client::Session({members_.size(), timeout, timeout});
    session_.set_token(token_);
  }
  void connect() {
    if (!attempt_) attempt_ = session_.next_attempt(now(), client::Instant::max());
    if (!attempt_ || now() < attempt_->start_at) return;
    member_ = static_cast<std::uint32_t>(attempt_->node);
    handshake_by_ = std::exchange(attempt_, std::nullopt)->handshake_by;
    if (!members_.is_up(member_)) return session_.on_disconnected("the member is down");
    start_ = members_.starts(member_);
    ++perimeter_;
    connection_ = network().connect();
    session_.on_connected();
  }
  void disconnect() {
    if (session_.is_connected() && is_same_process()) network().client_closes(connection_);
  }
  void transfer() {
    write_all(session_, network(), connection_, now());
    read_all(session_, network(), connection_, now(), [this](const client::Response& response) {
      if (!response.was_pending) return;
      if (response.kind != client::Response::Kind::reply)
        return complete(response.request, std::unexpected(response.to_error()));
      complete(response.request, Reply(response.request, response.message_type, response.payload, response.is_refusal));
    });
  }
  void complete(std::uint64_t request, ClientResult<Reply> result) {
    if (deadlines_.erase(request) != 0) completions_.push_back({request, std::move(result)});
  }

  SimulatedMembers& members_;
  std::string token_;
  std::mt19937_64 random_;
  client::Session session_;
  std::optional<client::ConnectAttempt> attempt_;
  client::Instant handshake_by_;
  std::uint32_t member_ = 0;
  std::uint64_t start_ = 0;
  std::uint64_t perimeter_ = 0;
  io::ConnectionId connection_{};
  std::map<std::uint64_t, client::Instant> deadlines_;  // By request.
  std::deque<AsyncClient::Completion> completions_;
};

struct RelayProcess {
  RelayProcess(std::deque<SimulatedMembers>& groups, std::uint64_t seed, client::Instant now, const char* token)
      : clients{{groups[0], token, seed}, {groups[1], token, ~seed}},
        relay({{group_names[0], &clients[0]}, {group_names[1], &clients[1]}}, now) {}

  [[nodiscard]] std::size_t count(Fault fault) const {
    std::size_t found = 0;
    for (std::size_t i = 0; i != relay.directions(); ++i) found += relay.status(i).fault == fault ? 1U : 0U;
    return found;
  }

  GroupClient clients[2];
  Relay relay;
  client::Instant paused_until = {};
};

/// The sums of the offices' fields.
using Totals = std::map<std::string, std::int64_t>;

std::string text_of(const Totals& totals) {
  return join(totals, ", ", [](const auto& each) { return fmt::format("{} {}", each.second, each.first); });
}

struct LinkStats {
  Totals totals;
  std::uint64_t crashes = 0;
  std::uint64_t relay_kills = 0;
};

class LinkedGroups {
 public:
  /// The clock of `eu` is `skew` ahead of that of `us`.
  LinkedGroups(std::uint64_t seed, std::chrono::nanoseconds skew, std::size_t relay_count = 1)
      : relays(relay_count), random_(seed), skew_(skew) {
    REQUIRE(write_text_file(scratch_ + "/credentials", fmt::format("{} {}\n", relay_principal, token_id(relay_token)),
                            0600));
    access_ = must(ClientAccess::open({.credentials = scratch_ + "/credentials", .allows_anonymous = true}));
    const std::uint32_t max_rounds = below(3) == 0 ? 1 : 64;
    for (std::size_t group = 0; group != 2; ++group) {
      groups.emplace_back(program(), 0, 2 * seed + group);
      groups.back().before_starts([this, group, max_rounds](NodeConfig& config) {
        config.client_access = access_;
        config.genesis.max_rounds = max_rounds;
        if (restored_ids_[group].empty()) return;
        config.cluster_name = restored_ids_[group];
        config.cluster_bootstrap = false;
      });
    }
    groups[skew > 0ns ? 1 : 0].clock().advance(std::chrono::abs(skew).count());
    for (SimulatedMembers& members : groups) {
      members.found(3, random_());
      customers_.emplace_back(members, "", random_());
    }
    for (std::size_t i = 0; i != relays.size(); ++i) start_relay(i);
  }
  ~LinkedGroups() { std::filesystem::remove_all(scratch_); }

  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  [[nodiscard]] client::Instant now() { return client::Instant(1ns * groups[0].clock().steady_ns()); }
  void start_relay(std::size_t index, const char* token = relay_token) {
    relays[index] = std::make_unique<RelayProcess>(groups, random_(), now(), token);
  }
  [[nodiscard]] std::string violation() const {
    for (std::size_t group = 0; group != 2; ++group)
      if (!groups[group].violation().empty())
        return fmt::format("{}: {}", group_names[group], groups[group].describe());
    return "";
  }

  void step() {
    for (std::size_t group = 0; group != 2; ++group) {
      for (std::uint32_t i = 0; i != groups[group].size(); ++i)
        if (groups[group].wants_reopening(i)) groups[group].reopen(i);
      if (has_load && customers_[group].in_flight() < 30 && below(8) == 0) send_transfer(group);
      customers_[group].step();
      while (const auto done = customers_[group].next_completion()) replies[group] += done->result ? 1U : 0U;
    }
    for (const auto& process : relays) {
      if (process == nullptr || now() < process->paused_until) continue;
      for (GroupClient& client : process->clients) client.step();
      process->relay.poll(now());
      has_diverged |= process->count(Fault::diverged) != 0;
    }
    groups[0].step();
    while (groups[1].clock().steady_ns() < groups[0].clock().steady_ns() + skew_.count()) groups[1].step();
  }
  bool run_until(const std::function<bool()>& holds, std::chrono::nanoseconds at_most = 60s) {
    for (const client::Instant until = now() + at_most; now() < until && violation().empty(); step())
      if (holds()) return true;
    return false;
  }
  void run_for(std::chrono::nanoseconds duration) {
    run_until([] { return false; }, duration);
  }

  /// If two wrong clocks may have pushed a group's time far ahead, moves all clocks past that time. The group's
  /// deliveries would otherwise wait for up to an hour each.
  void align_clocks() {
    std::chrono::nanoseconds ahead = 0s;
    for (SimulatedMembers& members : groups)
      ahead = std::max(ahead, 1ns * (members.latest_plausible_ns() - members.clock().real_ns()));
    if (ahead < 15s) return;
    for (SimulatedMembers& members : groups)
      for (std::uint32_t i = 0; i != members.size(); ++i) members.set_clock(i, ahead.count(), 0);
  }

  /// Stops the load, and waits until the first relay reports no open calls. Returns the totals of both groups.
  Totals drain() {
    has_load = false;
    const auto is_quiet = [&] {
      return std::ranges::all_of(groups, &SimulatedMembers::all_caught_up) &&
             std::ranges::none_of(customers_, &GroupClient::in_flight);
    };
    run_until(is_quiet);
    run_for(20ms);  // Deferred messages reach the links.
    const client::Instant quiet_at = now();
    const auto is_drained = [&] {
      const Relay& relay = relays[0]->relay;
      for (std::size_t i = 0; i != relay.directions(); ++i)
        if (relay.status(i).complete_at < quiet_at || relay.status(i).open_calls != 0) return false;
      return true;
    };
    if (!run_until(is_drained) || has_diverged) violate(invariant::links_drain, problems());
    run_for(20ms);
    if (!run_until(is_quiet)) violate(invariant::convergence, "some members did not apply the whole log");
    return violation().empty() ? check_totals() : Totals{};
  }

  /// Returns the directory of a node that has the state of `disk` just before `time_ns`.
  std::pair<MemoryDisk, ClusterId> restore(MemoryDisk disk, std::int64_t time_ns) {
    const auto directory = must(DataDirectory::open(disk, "/node"));
    const std::string target = scratch_ + "/restored";
    std::filesystem::remove_all(target);
    std::filesystem::create_directory(target);
    REQUIRE(disk.make_directory("/scratch"));
    const RestorePlan plan = must(RestorePlan::make(directory, time_text(time_ns), {}));
    const auto ignore = [](const LoggedRequest&, const RequestOutcome&) {};
    const ClusterId id = *must(restore_release(directory, program(), plan, {target, "/scratch", ignore})).cluster_id;
    return {node_disk_from(target), id};
  }
  void stop_group(std::size_t group) {
    for (std::uint32_t i = 0; i != 3; ++i)
      if (groups[group].is_up(i)) groups[group].kill(i, SimulatedMembers::Crash::process_crash);
  }
  void start_group(std::size_t group) {
    for (std::uint32_t i = 0; i != 3; ++i) groups[group].start(i);
  }
  /// Starts a stopped group from the state of `history` just before `time_ns`.
  void start_restored(std::size_t group, const MemoryDisk& history, std::int64_t time_ns) {
    const auto [disk, id] = restore(history.copy(), time_ns);
    for (std::uint32_t i = 0; i != 3; ++i) groups[group].replace_disk(i, disk.copy());
    groups[group].oracle() = ClusterOracle();
    restored_ids_[group] = id.hex();
    start_group(group);
  }
  [[nodiscard]] MemoryDisk leader_disk(std::size_t group) {
    return groups[group].at(*groups[group].leader()).disk().copy();
  }

  /// Replays one group alone, compares its hashes, and adds its offices to `totals`.
  static void add_totals(MemoryDisk disk, Totals& totals) {
    const auto directory = must(DataDirectory::open(disk, "/node"));
    const auto replayer =
        must(Replayer::open(directory, program(), directory.first().batch, {.stop_at_mismatch = true}));
    REQUIRE(replayer->run_through(UINT64_MAX));
    for (std::uint64_t key = 0; key != offices; ++key) {
      const Actor* const office = replayer->execution().host(0).find(ref<Office>(key).address());
      if (office == nullptr) continue;
      const StateView state(*directory.descriptor_of(office->type->id), office->arena->image());
      for (const char* field : {"cents", "calls", "credited", "answers", "refunds", "full_links", "skips",
                                "repeated_calls", "wrong_outcomes"})
        totals[field] += state[field].as<std::int64_t>();
      totals["open_calls"] += static_cast<std::int64_t>(state["open_calls"].size());
    }
  }

 private:
  const std::string scratch_ = must(make_temporary_directory("lockstep-test"));
  std::shared_ptr<ClientAccess> access_;

 public:
  std::deque<SimulatedMembers> groups;
  std::vector<std::unique_ptr<RelayProcess>> relays;  ///< Null while a relay is down.
  bool has_load = true;
  bool has_diverged = false;  ///< A relay has reported that.
  std::uint64_t replies[2] = {};

 private:
  void violate(std::string_view invariant, std::string text) {
    groups[0].oracle().report_violation(invariant, std::move(text));
  }

  [[nodiscard]] std::string problems() const {
    std::string text = has_diverged ? "a relay has reported a divergence" : "";
    for (std::size_t i = 0; i != relays[0]->relay.directions(); ++i) {
      const DirectionStatus& status = relays[0]->relay.status(i);
      text += fmt::format("\n{} to {}: {} open calls; {}", status.from, status.to, status.open_calls, status.problem);
    }
    return text;
  }

  void send_transfer(std::size_t group) {
    const std::uint64_t office = below(offices);
    const char* const region = below(50) == 0 ? "mars" : group_names[below(8) == 0 ? group : 1 - group];
    const std::uint64_t callee = below(offices);
    const auto cents = static_cast<std::uint32_t>(1 + below(1000));
    const auto transfer = builder_.encode<regions::Transfer>(group * offices + office, region, callee, cents);
    REQUIRE(customers_[group].send(wire::FrameKind::request, ref<Office>(office).address(),
                                   message_id<regions::Transfer>, transfer));
  }

  Totals check_totals() {
    Totals totals;
    for (std::size_t group = 0; group != 2; ++group) add_totals(leader_disk(group), totals);
    const bool is_valid = totals["cents"] == 0 && totals["open_calls"] == 0 &&
                          totals["credited"] == totals["answers"] &&
                          totals["calls"] == totals["answers"] + totals["refunds"] && totals["repeated_calls"] == 0 &&
                          totals["wrong_outcomes"] == 0;
    if (!is_valid) violate(invariant::calls_run_once, text_of(totals));
    return totals;
  }

  std::mt19937_64 random_;
  std::chrono::nanoseconds skew_;
  std::string restored_ids_[2];  // The cluster ID of each group that has been restored.
  std::deque<GroupClient> customers_;
  MessageBuilder builder_{1024};
};

void inject_relay_fault(LinkedGroups& linked, LinkStats& stats) {
  const std::size_t index = linked.below(linked.relays.size());
  std::unique_ptr<RelayProcess>& process = linked.relays[index];
  if (process == nullptr) return linked.start_relay(index);
  switch (linked.below(8)) {
    case 0:
    case 1:
      ++stats.relay_kills;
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

/// LOCKSTEP_SEED=N runs only seed N. LOCKSTEP_SEEDS=N runs N seeds starting at LOCKSTEP_FIRST_SEED.
TEST_CASE("linked groups conserve money and run each call once under random faults") {
  const std::uint64_t one = from_environment("LOCKSTEP_SEED", 0);
  const std::uint64_t first = one != 0 ? one : from_environment("LOCKSTEP_FIRST_SEED", 1);
  const std::uint64_t seeds = one != 0 ? 1 : from_environment("LOCKSTEP_SEEDS", 20);
  LinkStats stats;
  for (std::uint64_t seed = first; seed != first + seeds; ++seed) {
    constexpr std::chrono::nanoseconds skews[] = {0ms, 3ms, -3ms, 60ms, -200ms};
    LinkedGroups linked(seed, skews[seed % std::size(skews)], 1 + seed % 3);
    linked.run_until([&] { return linked.replies[0] + linked.replies[1] > 200; });
    std::deque<FaultInjector> injectors;
    for (SimulatedMembers& members : linked.groups)
      injectors.emplace_back(members, linked.below(UINT64_MAX), [](std::uint32_t) {});
    for (int step = 0; step != 12'000 && linked.violation().empty(); ++step) {
      // Both groups need a leader for a call to cross, so each gets half of the usual faults.
      injectors[static_cast<std::size_t>(step % 2)].step();
      if (linked.below(300) == 0) inject_relay_fault(linked, stats);
      linked.step();
    }
    for (FaultInjector& injector : injectors) {
      injector.stop();
      stats.crashes += injector.stats().crashes;
    }
    linked.align_clocks();
    linked.start_relay(0);
    for (const auto& [field, value] : linked.drain()) stats.totals[field] += value;
    REQUIRE_MESSAGE(linked.violation().empty(), "LOCKSTEP_SEED=", seed, ": ", linked.violation());
  }
  MESSAGE(seeds, " seeds: ", text_of(stats.totals), ", ", stats.crashes, " crashes, ", stats.relay_kills,
          " relay kills");
  if (seeds < 5) return;
  CHECK(stats.totals["answers"] > 100 * seeds);
  CHECK(stats.totals["full_links"] > 0);
}

TEST_CASE("groups that are restored to one time conserve money, although their clocks differ") {
  const std::uint64_t restores = from_environment("LOCKSTEP_SEEDS", 20);
  std::uint64_t with_open_calls = 0;
  for (std::uint64_t seed = 1; seed <= restores; ++seed) {
    CAPTURE(seed);
    LinkedGroups linked(seed, seed % 2 == 0 ? 40ms : -40ms);
    REQUIRE(linked.run_until([&] { return linked.relays[0]->relay.status(1).received_calls != 0; }));
    const std::int64_t start_ns = linked.groups[0].clock().real_ns();
    linked.run_for(500ms);
    const std::int64_t time_ns = start_ns + static_cast<std::int64_t>(linked.below(400'000'000));
    REQUIRE(linked.run_until([&] { return linked.groups[0].all_caught_up(); }));
    const MemoryDisk us = linked.leader_disk(0);
    REQUIRE(linked.run_until([&] { return linked.groups[1].all_caught_up(); }));
    const MemoryDisk eu = linked.leader_disk(1);
    // The relay keeps running, with its receipts and deliveries from the discarded history.
    linked.has_load = false;
    linked.stop_group(0);
    if (seed % 4 < 2) linked.run_for(500ms);
    linked.stop_group(1);
    linked.start_restored(0, us, time_ns);
    linked.start_restored(1, eu, time_ns);
    Totals restored;
    for (SimulatedMembers& members : linked.groups) LinkedGroups::add_totals(members.at(0).disk().copy(), restored);
    with_open_calls += restored["open_calls"] != 0 ? 1U : 0U;
    linked.drain();
    REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
  }
  CHECK(with_open_calls > restores / 2);
}

TEST_CASE("a link stops if only one group is restored, and works again once both are") {
  for (const std::size_t restored : {0U, 1U}) {
    LinkedGroups linked(1, 0ms);
    REQUIRE(linked.run_until([&] { return linked.relays[0]->relay.status(1).received_calls > 20; }));
    const std::int64_t time_ns = linked.groups[0].clock().real_ns();
    linked.run_for(200ms);
    linked.drain();
    const MemoryDisk histories[] = {linked.leader_disk(0), linked.leader_disk(1)};
    const std::size_t other = 1 - restored;
    linked.stop_group(restored);
    linked.start_restored(restored, histories[restored], time_ns);
    linked.has_load = true;
    REQUIRE(linked.run_until([&] { return linked.relays[0]->count(Fault::diverged) == 2; }));
    linked.run_for(1s);
    CHECK(linked.relays[0]->count(Fault::diverged) == 2);

    linked.has_load = false;
    for (const std::size_t group : {restored, other}) linked.stop_group(group);
    for (const std::size_t group : {restored, other}) linked.start_restored(group, histories[group], time_ns);
    REQUIRE(linked.run_until([&] { return linked.relays[0]->count(Fault::none) == 4; }));
    linked.has_diverged = false;
    linked.drain();
    REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
  }
}

TEST_CASE("a group serves while the other is stopped, and the relay reports the lag") {
  LinkedGroups linked(1, 0ms);
  const Relay& relay = linked.relays[0]->relay;
  REQUIRE(linked.run_until([&] { return relay.status(1).received_calls > 20; }));
  linked.stop_group(1);
  const std::uint64_t replies = linked.replies[0];
  const std::uint64_t local_calls = relay.status(0).received_calls;
  linked.run_for(3s);
  CHECK(linked.replies[0] > replies + 1000);
  CHECK(relay.status(0).received_calls > local_calls + 100);
  CHECK(linked.now() - relay.status(0).complete_at < 1s);
  CHECK(linked.now() - relay.status(1).complete_at >= 3s);
  CHECK(relay.status(1).fault == Fault::unavailable);
  CHECK(relay.status(1).open_calls > 20);
  linked.start_group(1);
  linked.drain();
  REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
}

TEST_CASE("a call that crashes its callee's group fails, and the other calls complete") {
  LinkedGroups linked(1, 0ms);
  SimulatedMembers& eu = linked.groups[1];
  REQUIRE(linked.run_until([&] { return linked.relays[0]->relay.status(1).received_calls > 20; }));
  std::optional<std::pair<std::uint64_t, std::uint64_t>> poison;
  before_credit = [&](const regions::Credit& credit) {
    if (!eu.running_member() || credit.from() >= offices) return;
    if (!poison) poison = {credit.from(), credit.to()};
    if (poison == std::pair(credit.from(), credit.to())) eu.crash_in_handler(SimulatedMembers::Crash::process_crash);
  };
  const auto restart_members = [&] {
    for (std::uint32_t i = 0; i != eu.size(); ++i)
      if (!eu.is_up(i)) eu.start(i);
    return linked.relays[0]->relay.status(1).problem.contains("banned");
  };
  const bool is_banned = linked.run_until(restart_members, 20s);
  before_credit = nullptr;
  REQUIRE_MESSAGE(is_banned, linked.relays[0]->relay.status(1).problem, eu.describe());
  CHECK(linked.drain()["skips"] >= 1);
  REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
}

TEST_CASE("a relay names a wrong credential and a wrong clock") {
  LinkedGroups linked(1, 3s);
  REQUIRE(linked.run_until([&] { return linked.relays[0]->relay.status(2).fault == Fault::clock; }));
  CHECK(linked.relays[0]->relay.status(2).problem.starts_with("the clock of us is behind that of eu"));
  for (const char* token : {"", "a wrong token"}) {
    linked.start_relay(0, token);
    CHECK(linked.run_until([&] { return linked.relays[0]->count(Fault::misconfigured) == 4; }));
  }
}

}  // namespace lockstep::link_simulation_test
