// SPDX-License-Identifier: Apache-2.0
#include "tests/simulation/crash_campaign.hpp"

#include <algorithm>
#include <deque>
#include <map>
#include <set>
#include <vector>

#include "cluster/recovery/member_state.hpp"
#include "cluster/replicator.hpp"
#include "journal/repair/skips.hpp"
#include "journal/write/append_record.hpp"
#include "runtime/crash/crash_record.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/testing/perimeter_fixture.hpp"
#include "test_messages_generated.h"
#include "tests/simulation/failover_client.hpp"
#include "tests/simulator/fault_injector.hpp"

namespace lockstep::testing {
namespace crash_campaign {

using Crash = SimulatedMembers::Crash;
constexpr std::int64_t ms = 1'000'000;

enum class Fault : std::uint8_t {
  none,
  crashes,
  crashes_on_one_member,
  crashes_sometimes,
  loops,
  is_slow,      ///< Rarely exceeds its time limit in a live run, and often in a replay.
  gets_killed,  ///< Sometimes ends its process without a record, as the kernel's OOM killer does.
  count,
};
enum class Route : std::uint32_t { direct, call, send };

/// Plays the fault of an operation, as the first step of the handler that has it.
void misbehave(std::uint64_t operation);

/// Identifies the history of an actor up to an operation.
std::int64_t extend(std::int64_t digest, std::uint64_t operation) {
  return static_cast<std::int64_t>(xxh3_64_of(static_cast<std::uint64_t>(digest), operation));
}

/// Receives the history that a Look{dump} query has read.
std::vector<std::uint64_t> dumped_history;
enum Lookup : std::uint32_t { latest, dump };

/// Keeps a list of operations. Every reply, event and read is the digest of that list. Do{route, operation} appends the
/// operation here, and then also to the actor with the next key unless the route is direct.
template <int Type>
struct Diary {
  static constexpr auto name = Type == 0 ? "diary0" : Type == 1 ? "diary1" : "diary2";
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Pass, Bump>;
  using Calls = lockstep::Calls<Call<Pass, Count>>;
  using Sends = lockstep::Sends<Bump>;
  using PublicStreams = lockstep::PublicStreams<"feed">;

  Vector<std::uint64_t> operations;
  std::int64_t digest = 0;
  Stream<4096, Count> feed;

  void append(std::uint64_t operation, Context& cx) {
    operations.push_back(operation);
    digest = extend(digest, operation);
    cx.publish<Count>(feed, digest);
  }
  void on(const Do& m, Context& cx) {
    const Route route{m.op()};
    if (route == Route::direct) misbehave(m.a());
    append(m.a(), cx);
    cx.reply<Count>(digest);
    const auto next = ref<Diary>(cx.self().key + 1);
    if (route == Route::call) cx.call<Pass>(next, 0U, m.a(), 0U);
    if (route == Route::send) cx.send<Bump>(next, static_cast<std::int64_t>(m.a()));
  }
  void on(const Pass& m, Context& cx) {
    misbehave(m.a());
    append(m.a(), cx);
    cx.answer<Count>(0);
  }
  void answered(const Pass&, const Count&, Context&) {}
  void failed(const Pass& m, TrapKind, Context& cx) { append(~m.a(), cx); }
  void on(const Bump& m, Context& cx) {
    misbehave(static_cast<std::uint64_t>(m.amount()));
    append(static_cast<std::uint64_t>(m.amount()), cx);
  }
  void on(const Look& m, Query& query) const {
    if (m.what() == dump) dumped_history.assign(operations.begin(), operations.end());
    query.reply<Count>(digest);
  }
};

constexpr std::uint32_t actor_types[] = {name_id(Diary<0>::name), name_id(Diary<1>::name), name_id(Diary<2>::name)};
constexpr std::uint64_t keys = 4;  // Requests go to all but the last.

struct Target {
  std::uint32_t type = 0;
  std::uint64_t key = 0;
  friend auto operator<=>(const Target&, const Target&) = default;
};

struct Operation {
  Target target;
  Route route = Route::direct;
  Fault fault = Fault::none;
};

/// What the clients have sent and seen.
struct Observations {
  struct Digest {
    Target target;
    std::int64_t value = 0;
    const char* kind = "";
    std::optional<std::uint64_t> operation = {};  ///< The last operation of the history, if it is a reply.
    /// For a linearizable read, the number of `digests` when it was sent. It must reflect all of them.
    std::size_t follows = 0;
  };
  std::vector<Operation> operations;
  std::vector<Digest> digests;
  std::set<std::uint64_t> skipped;
};

/// Sends requests and queries, and records their results.
class Client final : public FailoverClient {
 public:
  Client(SimulatedMembers& members, Observations& seen, std::uint64_t seed)
      : FailoverClient(members, seed), seen_(seen) {}

  void request(const Operation& operation) {
    const std::uint64_t id = seen_.operations.size();
    seen_.operations.push_back(operation);
    submit({.kind = wire::FrameKind::request, .message_type = message_id<Do>}, {operation.target, 0, "reply", id},
           builder_.encode<Do>(std::to_underlying(operation.route), id, 0U, ""));
  }
  void query(const Target& target, bool is_stale) {
    submit({.kind = wire::FrameKind::query,
            .flags = is_stale ? wire::flag_stale : std::uint8_t{0},
            .message_type = message_id<Look>},
           {target, 0, "read", {}, is_stale ? 0 : seen_.digests.size()}, builder_.encode<Look>(std::uint32_t{latest}));
  }
  /// Returns the number of requests that a leader has answered.
  [[nodiscard]] std::uint64_t served() const { return served_; }

 private:
  void submit(wire::FrameHeader header, const Observations::Digest& expected, std::span<const std::byte> payload) {
    header.actor_type = expected.target.type;
    header.key = expected.target.key;
    pending_[send(header, payload)] = expected;
  }
  void on_response(const client::Response& response) override {
    if (!pending_.contains(response.request)) return;
    Observations::Digest digest = pending_.extract(response.request).mapped();
    if (digest.operation && response.error.code != wire::WireError::halted) ++served_;
    if (response.kind == client::Response::Kind::reply) {
      std::memcpy(&digest.value, response.payload.data(), sizeof digest.value);
      seen_.digests.push_back(digest);
    } else if (digest.operation && response.error.code == wire::WireError::trapped) {
      seen_.skipped.insert(*digest.operation);
    }
  }

  Observations& seen_;
  MessageBuilder builder_{1024};
  std::uint64_t served_ = 0;
  std::map<std::uint64_t, Observations::Digest> pending_;
};

/// Reads the events of one actor from one member, whether it leads or not.
class Subscriber {
 public:
  Subscriber(SimulatedMembers& members, Observations& seen, std::uint32_t member, const Target& target)
      : members_(members), seen_(seen), member_(member), target_(target) {}

  void poll() {
    if (!members_.is_up(member_)) return;
    FakeNetwork& network = members_.at(member_).network();
    if (connection_) return read();
    if (!members_.status(member_)) return;  // The member repairs its journal.
    connection_ = network.connect();
    const wire::Subscribe body{{}, StreamStart::end, 1U << 30U};
    network.client_sends(*connection_, hello_frame({}) + frame({.kind = wire::FrameKind::subscribe,
                                                                .request = 1,
                                                                .message_type = name_id("feed"),
                                                                .actor_type = target_.type,
                                                                .key = target_.key},
                                                               {reinterpret_cast<const char*>(&body), sizeof body}));
  }
  void on_member_end(std::uint32_t member) {
    if (member != member_ || !connection_) return;
    read();
    connection_.reset();
  }

 private:
  void read() {
    const std::string input = members_.at(member_).network().client_reads(*connection_);
    if (input.empty()) return;
    for (const auto& received : frames_of(input)) {
      wire::StreamItem item;
      Observations::Digest digest{target_, 0, "event"};
      if (received.header.kind != wire::FrameKind::stream_item ||
          received.payload.size() != sizeof item + sizeof digest.value)
        continue;
      std::memcpy(&digest.value, received.payload.data() + sizeof item, sizeof digest.value);
      seen_.digests.push_back(digest);
    }
  }

  SimulatedMembers& members_;
  Observations& seen_;
  std::uint32_t member_;
  Target target_;
  std::optional<io::ConnectionId> connection_;
};

class Campaign {
 public:
  static inline Campaign* current = nullptr;

  /// A `size` of 0 selects a standalone node.
  Campaign(std::uint64_t seed, std::uint32_t size)
      : random_(seed * 31 + 7),
        is_standalone_(size == 0),
        snapshot_every_bytes_(below(3) == 0 ? 300'000 : 0),
        members_(is_standalone_ ? SimulatedMembers(diaries(), MemoryDisk(seed), seed)
                                : SimulatedMembers(diaries(), size, seed, {}, snapshot_every_bytes_)),
        crashes_(members_.size()) {
    current = this;
    members_.before_ends([this](std::uint32_t member) { disconnect(member); });
    for (int i = 0; i < 2; ++i) clients_.emplace_back(members_, seen_, random_());
    for (std::uint32_t i = 0; i < members_.size(); ++i) subscribers_.emplace_back(members_, seen_, i, any_target());
  }
  ~Campaign() { current = nullptr; }
  Campaign(const Campaign&) = delete;
  Campaign& operator=(const Campaign&) = delete;

  void run_with_faults() {
    std::optional<FaultInjector> injector;
    if (members_.size() == 3 && below(3) == 0)
      injector.emplace(members_, random_(), [this](std::uint32_t member) { disconnect(member); });
    fault_odds_ = 20U << below(4);
    const std::uint64_t kill_odds = 300U << below(6);
    sends_requests_ = true;
    run(3000 * ms, [&] {
      if (injector) injector->step();
      if (below(kill_odds) == 0) end_any_member();
      if (below(3000) == 0) repair_halted(below(2) == 0);
      return false;
    });
    sends_requests_ = false;
    if (injector) injector->stop();
    converge();
  }

  void run_slow_replay() {
    for (const Fault fault : {Fault::crashes_sometimes, Fault::is_slow}) {
      if (!run(2000 * ms, [&] { return is_settled() && clients_[0].poll(); })) break;
      clients_[0].request({any_target(), Route::direct, fault});
      run(2000 * ms, [&] { return clients_[0].is_idle(); });
    }
    for (std::uint32_t i = 0; i < members_.size(); ++i) {
      if (!members_.is_up(i)) continue;
      disconnect(i);
      members_.kill(i, Crash::power_cut);
    }
    run(3000 * ms, [&] { return is_settled(); });
    converge();
  }

  void run_burst(std::uint32_t handlers) {
    run(20'000 * ms, [&] { return is_settled() && clients_[0].poll(); });
    pass(100 * ms);
    for (std::uint32_t i = 0; i < 45; ++i)
      clients_[0].request({{actor_types[i % handlers], i % (keys - 1)}, Route::direct, Fault::crashes});
    const bool has_recovered = run(60'000 * ms, [&] { return clients_[0].is_idle() && is_settled(); });
    if (!has_recovered || seen_.skipped.empty())
      members_.oracle().report_violation(invariant::convergence, "the burst was not skipped");
    // The only voter retries each crash once.
    if (std::ranges::max(crashes_) > (members_.size() == 1 ? 3 : 1) * handlers)
      members_.oracle().report_violation(invariant::convergence, "a member has crashed too often");
  }

  void run_confirmed_skip(ThirdMember behavior) {
    members_.oracle().disable_state_checks();
    const auto third = static_cast<std::uint32_t>(below(members_.size()));
    const std::uint32_t asked = (third + 1) % members_.size();
    const std::uint32_t other = (third + 2) % members_.size();
    const std::size_t earlier_digests = execute_crashing_operation();
    const std::uint64_t operation = seen_.operations.size() - 1;
    kill_all();
    seen_.digests.resize(earlier_digests);  // The operator will give up the operation's result.

    if (behavior == ThirdMember::is_fenced) fence(third, last_checkpoint(third));
    if (behavior == ThirdMember::is_down || behavior == ThirdMember::has_no_crash) absent_member_ = third;
    if (behavior == ThirdMember::has_no_crash) immune_member_ = third;
    expect("two members halt", [&] { return is_halted(asked) && is_halted(other); });
    pass(2000 * ms);
    if (!members_.violation().empty()) return;

    reopening_odds_ = 1U << below(13);
    confirm_skip(asked);
    seen_.skipped.insert(operation);
    pass(static_cast<std::int64_t>(below(1500 * ms)));
    if (behavior == ThirdMember::has_no_crash) expect_service();
    absent_member_.reset();
    pass(1000 * ms);
    reopening_odds_ = 1;
    expect_service();

    // A restart forgets which hashes have been compared.
    for (const std::uint32_t member : {asked, other}) {
      kill(member);
      pass(1000 * ms);
      expect_service();
    }

    const bool has_former_results = behavior == ThirdMember::is_fenced || behavior == ThirdMember::has_no_crash;
    if (has_former_results && is_fenced(third)) fenced_member_ = third;
    for (std::uint32_t i = 0; i < members_.size(); ++i)
      if (is_fenced(i) && i != fenced_member_) report(fmt::format("node {} is fenced", i + 1));
  }

  void run_offline_skip(MissedRequests missed) {
    members_.oracle().disable_state_checks();
    const std::size_t earlier_digests = execute_crashing_operation();
    const std::uint64_t operation = seen_.operations.size() - 1;
    const std::uint32_t asked = members_.leader().value();
    if (missed == MissedRequests::within_its_log) replace_tail_of(asked);
    if (missed == MissedRequests::after_its_log) serve_without(asked);

    kill_all();
    restarts_members_ = false;
    start(asked);
    if (!expect("the replay crashes", [&] { return !members_.is_up(asked); })) return;
    change_disk(asked, order_skip);
    restarts_members_ = true;

    if (missed == MissedRequests::none) {
      seen_.digests.resize(earlier_digests);
      seen_.skipped.insert(operation);
      return expect_service();
    }
    expect("all members halt", [&] { return is_halted(0) && is_halted(1) && is_halted(2); });
    pass(2000 * ms);
    converge();
  }

  void run_absent_member() {
    expect_service();
    const auto absent = static_cast<std::uint32_t>(below(members_.size()));
    absent_member_ = immune_member_ = absent;
    kill(absent);
    pass(50 * ms);  // Until the others have noticed.
    expect_service();

    // The second crash comes before the member has returned, or in the midst of that.
    for (const std::uint32_t type : {actor_types[0], actor_types[1]}) {
      const std::size_t earlier_skips = seen_.skipped.size();
      const std::uint64_t served = clients_[0].served();
      const bool returns = type == actor_types[1];
      const std::uint64_t return_odds = 100U << below(8);

      clients_[0].request({{type, 0}, Route::direct, Fault::crashes});
      expect("the crashing request is answered", [&] {
        if (returns && below(return_odds) == 0) absent_member_.reset();
        return clients_[0].served() != served || clients_[0].is_idle();
      });
      if (!returns && seen_.skipped.size() == earlier_skips) report("the crash was not skipped");
      if (!returns && std::ranges::max(crashes_) != 1) report("a member has crashed twice");
    }

    absent_member_.reset();
    converge();
  }

  CrashOutcome finish() {
    if (members_.violation().empty()) check_histories();
    return outcome();
  }
  CrashOutcome outcome() {
    stats_.results = seen_.digests.size();
    stats_.skipped = seen_.skipped.size();
    const ClusterOracle& oracle = members_.oracle();
    return {std::string(oracle.broken()), oracle.violation(), oracle.broken().empty() ? "" : members_.describe(),
            stats_};
  }

  void misbehave(std::uint64_t id) {
    const auto member = members_.running_member();
    if (!member || id < fixed_operations_ || member == immune_member_) return;
    switch (seen_.operations[id].fault) {
      case Fault::crashes:
        return crash();
      case Fault::crashes_on_one_member:
        return id % members_.size() == *member ? crash() : void();
      case Fault::crashes_sometimes:
        return below(2) == 0 ? crash() : void();
      case Fault::loops:
        stall();
        return crash();
      case Fault::is_slow:
        stall();
        return below(8) < (members_.is_replaying() ? 6U : 2U) ? crash() : void();
      case Fault::gets_killed:
        stall();
        return members_.running_member() && below(2) == 0 ? members_.end_process(any_end()) : void();
      case Fault::none:
      case Fault::count:
        return;
    }
  }

 private:
  static const Application& diaries() { return application<Diary<0>, Diary<1>, Diary<2>>(); }
  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  Target any_target() { return {actor_types[below(std::size(actor_types))], below(keys - 1)}; }
  Crash any_end() { return below(2) == 0 ? Crash::process_crash : Crash::power_cut; }

  /// Ends all faults in handlers, and restarts halted members until the cluster has settled.
  void converge() {
    fixed_operations_ = UINT64_MAX;
    const bool has_converged = run(60'000 * ms, [&] {
      if (below(1000) == 0) repair_halted(true);
      return is_settled();
    });
    if (!has_converged) members_.oracle().report_violation(invariant::convergence, "a member is halted or behind");
  }

  /// Lets all members execute and hash an operation that crashes in their replay after kill_all(). Returns the number
  /// of digests that the clients had seen before.
  std::size_t execute_crashing_operation() {
    expect_service();
    const std::size_t earlier_digests = seen_.digests.size();
    fixed_operations_ = UINT64_MAX;
    clients_[0].request({any_target(), Route::direct, Fault::crashes});
    expect("the request is acknowledged", [&] { return clients_[0].is_idle(); });
    pass(1500 * ms);  // Until the next checkpoint.
    return earlier_digests;
  }
  void kill_all() {
    for (std::uint32_t i = 0; i < members_.size(); ++i) kill(i);
    fixed_operations_ = 0;
  }

  void serve_without(std::uint32_t member) {
    absent_member_ = member;
    kill(member);
    expect_service();
    pass(1500 * ms);
    absent_member_.reset();
  }
  /// Leaves `leader` down with uncommitted batches. The others serve requests only within the range of those batches.
  void replace_tail_of(std::uint32_t leader) {
    constexpr std::uint64_t tail_batches = 8;
    const consensus::Status last = members_.status(leader).value();
    const std::uint64_t tail_end = last.last_index + tail_batches;

    absent_member_ = leader;
    kill(leader);
    for (std::uint64_t i = 0; i != tail_batches; ++i)
      change_disk(leader, [&](Disk& disk) { return append_checkpoint(disk, last.term); });
    expect_service();

    // Each election adds a batch without a request.
    while (members_.violation().empty() && members_.status(*members_.leader())->commit_index < tail_end) {
      kill(*members_.leader());
      pass(1000 * ms);
      expect("a leader is elected", [&] { return members_.leader().has_value(); });
    }
    absent_member_.reset();
  }
  static Result<void> append_checkpoint(Disk& disk, consensus::Term term) {
    const auto schema = diaries().schema();
    Recovered journal = LOCKSTEP_TRY(recover(disk, {.directory = "/node"}));
    LOCKSTEP_TRY(append_record(disk, std::move(journal), {.kind = RecordKind::checkpoint}, {}, 0, schema,
                               small_segment_for(schema), term));
    return {};
  }
  /// Does the work of `recover skip --confirm --data`.
  static Result<void> order_skip(Disk& disk) {
    const CrashRecord record = LOCKSTEP_TRY(CrashFile::read(disk, "/node"));
    const CrashEvidence evidence{.first_unseen = record.first_unseen};
    const Skip skip = LOCKSTEP_TRY(skip_offline(disk, "/node", record.crash.invocation.id, evidence, true));
    return CrashFile::order_skip(disk, "/node", skip);
  }

  Checkpoint last_checkpoint(std::uint32_t stopped_member) {
    MemoryDisk disk = members_.disk_of(stopped_member).copy();
    const HashLogContent recorded = read_hash_log(disk, "/node").value();
    Checkpoint last;
    for (const HashEntry& entry : recorded.entries)
      if (entry.kind == HashKind::checkpoint) last = checkpoint_of(entry);
    return last;
  }
  void change_disk(std::uint32_t stopped_member, const std::function<Result<void>(Disk&)>& change) {
    MemoryDisk disk = members_.disk_of(stopped_member).copy();
    if (const Result<void> changed = change(disk); !changed) report(changed.error().message);
    members_.replace_disk(stopped_member, std::move(disk));
  }
  /// Marks a stopped member as fenced. It then tells its peers that clients have seen `served`.
  void fence(std::uint32_t member, const Checkpoint& served) {
    const cluster::Fence fence{served.batch, served, cluster::Fence::Cause::leader};
    change_disk(member, [&](Disk& disk) { return cluster::store_fence(disk, "/node", fence); });
  }
  void confirm_skip(std::uint32_t member) {
    const InvocationId id = CrashFile::read(members_.at(member).disk(), "/node").value().crash.invocation.id;
    members_.trace("the operator skips {} on node {}", id.text(), member + 1);
    auto outcome = members_.at(member).node().replicator()->request_skip(id, true);
    const auto has_outcome = [&] { return outcome.wait_for(std::chrono::seconds(0)) == std::future_status::ready; };
    if (!expect("the skip is decided", has_outcome)) return;
    if (const Result<Skip> skipped = outcome.get().skip; !skipped) report(skipped.error().message);
  }
  void expect_service() {
    // A client gives up its requests when it hears that the cluster has halted.
    const std::uint64_t served_before = clients_[0].served();
    const auto is_served = [&] {
      if (clients_[0].served() == served_before && clients_[0].is_idle() && clients_[0].poll())
        clients_[0].request({any_target()});
      return clients_[0].served() != served_before;
    };
    if (!expect("a request is served", is_served)) return;
    expect("the clients get their replies", [&] { return std::ranges::all_of(clients_, &Client::is_idle); });
  }

  void crash() {
    const auto member = members_.running_member();
    if (!member) return;  // Another executor has crashed during a stall.
    ++crashes_[*member];
    ++stats_.crashes;
    members_.crash_in_handler(below(4) == 0 ? Crash::power_cut : Crash::process_crash);
  }
  void stall() {
    members_.stall_in_handler(static_cast<std::int64_t>(below(below(16) == 0 ? 400 * ms : 10 * ms)), [this] { act(); });
  }

  /// Steps until `is_done` returns true. Returns false after `at_most_ns` or a violation.
  bool run(std::int64_t at_most_ns, const std::function<bool()>& is_done) {
    return members_.wait(
        [&] {
          supervise();
          act();
          return is_done();
        },
        at_most_ns);
  }

  void pass(std::int64_t for_ns) {
    run(for_ns, [] { return false; });
  }
  bool expect(std::string_view event, const std::function<bool()>& has_happened) {
    if (run(20'000 * ms, has_happened)) return true;
    members_.oracle().report_violation(invariant::convergence, fmt::format("timed out waiting until {}", event));
    return false;
  }

  void act() {
    for (Subscriber& subscriber : subscribers_) subscriber.poll();
    for (Client& client : clients_) {
      if (!client.poll() || !sends_requests_ || below(32) != 0) continue;
      if (below(3) == 0) {
        const bool is_stale = below(4) == 0;
        client.query(any_target(), is_stale);
      }
      for (std::uint64_t burst = below(6); burst > 0; --burst) {
        const Route route = below(4) != 0 ? Route::direct : below(4) != 0 ? Route::call : Route::send;
        const auto fault = static_cast<Fault>(below(fault_odds_) != 0 ? 0 : below(std::to_underlying(Fault::count)));
        client.request({any_target(), route, fault});
      }
    }
  }
  void disconnect(std::uint32_t member) {
    for (Client& client : clients_) client.on_member_end(member);
    for (Subscriber& subscriber : subscribers_) subscriber.on_member_end(member);
  }

  /// Restarts the members that have ended, and reopens those that ask for it.
  void supervise() {
    for (std::uint32_t i = 0; i < members_.size(); ++i) {
      if (!members_.is_up(i) && restarts_members_ && i != absent_member_ && below(100) == 0) start(i);
      if (!members_.is_up(i) || members_.may_fail(i) || !members_.wants_reopening(i)) continue;
      if (reopening_odds_ != 1 && below(reopening_odds_) != 0) continue;
      stop(i);
      start(i);
    }
  }
  void start(std::uint32_t member) {
    if (!is_standalone_) return static_cast<void>(members_.start(member));
    const std::string rejection =
        members_.start_standalone({1 + static_cast<std::uint32_t>(below(3)), snapshot_every_bytes_}).rejection();
    if (members_.is_up(0)) return;
    if (!members_.has_ended(0)) members_.oracle().report_violation(invariant::members_start, rejection);
    members_.kill(0);
  }
  void stop(std::uint32_t member) {
    disconnect(member);
    static_cast<void>(members_.poll_shutdown(member));
    members_.stop(member);
  }
  void kill(std::uint32_t member) {
    if (!members_.is_up(member)) return;
    disconnect(member);
    members_.kill(member, Crash::process_crash);
  }
  void end_any_member() {
    const auto member = static_cast<std::uint32_t>(below(members_.size()));
    if (!members_.is_up(member)) return;
    if (below(4) == 0 && !members_.may_fail(member)) return stop(member);
    disconnect(member);
    members_.kill(member, any_end());
  }

  [[nodiscard]] bool is_halted(std::uint32_t member) {
    return members_.is_up(member) && members_.at(member).node().health().why_failing(ready_check).contains("halted");
  }
  [[nodiscard]] bool is_fenced(std::uint32_t member) {
    return members_.is_up(member) && members_.at(member).node().is_fenced();
  }
  /// Restarts the halted members with a higher time limit. If the build `is_fixed`, the requests so far stop failing.
  void repair_halted(bool is_fixed) {
    for (std::uint32_t i = 0; i < members_.size(); ++i) {
      if (!is_halted(i) || members_.may_fail(i)) continue;
      if (is_fixed) fixed_operations_ = std::max<std::uint64_t>(fixed_operations_, seen_.operations.size());
      members_.trace("the operator restarts node {}", i + 1);
      members_.raise_handler_timeout(i);
      stop(i);
      ++stats_.repairs;
    }
  }
  [[nodiscard]] bool is_settled() {
    if (!members_.all_caught_up()) return false;
    for (std::uint32_t i = 0; i < members_.size(); ++i)
      if (is_halted(i) || members_.wants_reopening(i)) return false;
    return true;
  }

  using Histories = std::map<Target, std::vector<std::uint64_t>>;

  /// Returns the member's list of operations for each actor.
  Histories read_histories(std::uint32_t member) {
    Histories histories;
    FakeNetwork& network = members_.at(member).network();
    const io::ConnectionId connection = network.connect();
    network.client_sends(connection, hello_frame({}));
    std::uint64_t number = 0;
    const auto await_frame = [&] {
      if (!members_.wait([&] { return !network.client_reads(connection).empty(); }))
        members_.oracle().report_violation(invariant::convergence, "a stale query got no reply");
    };
    await_frame();
    for (const std::uint32_t type : actor_types) {
      for (std::uint64_t key = 0; key < keys; ++key) {
        dumped_history.clear();
        network.client_sends(connection, frame({.kind = wire::FrameKind::query,
                                                .flags = wire::flag_stale,
                                                .request = ++number,
                                                .message_type = message_id<Look>,
                                                .actor_type = type,
                                                .key = key},
                                               payload_of<Look>(std::uint32_t{dump})));
        await_frame();
        histories[{type, key}] = dumped_history;
      }
    }
    return histories;
  }

  /// Makes all members replay their journals, and compares the result with what the clients have seen.
  void check_histories() {
    for (std::uint32_t i = 0; i < members_.size(); ++i) stop(i);
    clients_.clear();
    subscribers_.clear();
    if (!run(20'000 * ms, [&] { return is_settled(); }))
      return members_.oracle().report_violation(invariant::convergence, "the members did not resume after a restart");
    const std::uint32_t first = fenced_member_ == 0U ? 1 : 0;
    const Histories histories = read_histories(first);
    for (std::uint32_t i = first + 1; i < members_.size(); ++i)
      if (i != fenced_member_ && read_histories(i) != histories)
        report(fmt::format("nodes {} and {} have different histories", first + 1, i + 1));
    check_digests(histories);
    for (std::uint64_t id = 0; id < seen_.operations.size(); ++id) {
      const auto& [target, route, fault] = seen_.operations[id];
      const bool has_run = std::ranges::count(histories.at(target), id) != 0;
      const bool has_arrived = std::ranges::count(histories.at({target.type, target.key + 1}), id) != 0;
      const bool has_failed = std::ranges::count(histories.at(target), ~id) != 0;
      if (has_run && seen_.skipped.contains(id)) report(fmt::format("operation {} was reported as skipped", id));
      if (has_run && route != Route::direct && has_arrived == has_failed)
        report(fmt::format("the message of operation {} was lost", id));
    }
  }

  void check_digests(const Histories& histories) {
    std::map<std::pair<Target, std::int64_t>, std::size_t> lengths;
    for (const auto& [target, operations] : histories) {
      std::int64_t digest = 0;
      lengths[{target, digest}] = 0;
      for (std::size_t i = 0; i < operations.size(); ++i) {
        digest = extend(digest, operations[i]);
        lengths[{target, digest}] = i + 1;
      }
    }
    for (const Observations::Digest& each : seen_.digests) {
      const auto length = lengths.find({each.target, each.value});
      if (length == lengths.end() ||
          (each.operation && histories.at(each.target)[length->second - 1] != each.operation))
        return report(fmt::format("a client saw a {} of operation {} that the final history does not have", each.kind,
                                  each.operation ? std::to_string(*each.operation) : "?"));
      for (const Observations::Digest& earlier : std::span(seen_.digests).first(each.follows))
        if (earlier.target == each.target && earlier.operation &&
            lengths.at({earlier.target, earlier.value}) > length->second)
          return report(fmt::format("a linearizable read missed operation {}", *earlier.operation));
    }
  }
  void report(std::string text) { members_.oracle().report_violation(invariant::results_are_final, std::move(text)); }

  std::mt19937_64 random_;
  bool is_standalone_;
  std::uint64_t snapshot_every_bytes_;
  SimulatedMembers members_;
  Observations seen_;
  std::deque<Client> clients_;
  std::deque<Subscriber> subscribers_;
  bool sends_requests_ = false;
  bool restarts_members_ = true;
  std::uint64_t fault_odds_ = 1;
  std::uint64_t fixed_operations_ = 0;          // The operations before this one no longer fail.
  std::vector<std::uint32_t> crashes_;          // By member.
  std::uint64_t reopening_odds_ = 1;            // One in this many steps reopens a member that has asked for it.
  std::optional<std::uint32_t> absent_member_;  // Is not restarted.
  std::optional<std::uint32_t> immune_member_;  // Its handlers have no faults.
  std::optional<std::uint32_t> fenced_member_;  // Has no history to compare.
  CrashStats stats_;
};

void misbehave(std::uint64_t operation) {
  Campaign::current->misbehave(operation);
}

}  // namespace crash_campaign

CrashOutcome run_crash_campaign(std::uint64_t seed) {
  constexpr std::uint32_t sizes[] = {3, 0, 3, 0, 3, 1, 3, 2, 3, 0, 5};
  crash_campaign::Campaign campaign(seed, sizes[seed % std::size(sizes)]);
  campaign.run_with_faults();
  return campaign.finish();
}

CrashOutcome run_slow_replay(std::uint64_t seed, std::uint32_t size) {
  crash_campaign::Campaign campaign(seed, size);
  campaign.run_slow_replay();
  return campaign.finish();
}

CrashOutcome run_confirmed_skip(std::uint64_t seed, ThirdMember third) {
  crash_campaign::Campaign campaign(seed, 3);
  campaign.run_confirmed_skip(third);
  return campaign.finish();
}

CrashOutcome run_offline_skip(std::uint64_t seed, MissedRequests missed) {
  crash_campaign::Campaign campaign(seed, 3);
  campaign.run_offline_skip(missed);
  return campaign.finish();
}

CrashOutcome run_absent_member(std::uint64_t seed) {
  crash_campaign::Campaign campaign(seed, 3);
  campaign.run_absent_member();
  return campaign.finish();
}

CrashOutcome run_crash_burst(std::uint64_t seed, std::uint32_t size, std::uint32_t handlers) {
  crash_campaign::Campaign campaign(seed, size);
  campaign.run_burst(handlers);
  return campaign.finish();
}

}  // namespace lockstep::testing
