// SPDX-License-Identifier: Apache-2.0
// Crosses each fault of a handler with each kind of invocation, and compares the results with fault_model.hpp. No
// operator acts. end_to_end/cluster/fault_matrix_test.py has the real crashes, including those of queries.
#include <doctest/doctest.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <functional>
#include <map>
#include <random>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/text_file.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "runtime/authentication/authenticator.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "server/admin/node_status.hpp"
#include "server/upgrade/upgrade_agent.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulation/failover_client.hpp"
#include "tests/simulation/fault_model.hpp"

namespace lockstep::fault_simulation_test {

using namespace lockstep::testing;
using namespace std::chrono_literals;
using fault_matrix::Fault;
using fault_matrix::Job;
using fault_matrix::Kind;
using fault_matrix::peer_offset;
using fault_matrix::Sums;

constexpr std::size_t crashes_per_round = 2;  // Of one member, before the members decide what to skip.
constexpr Principal service = 1;
constexpr Principal culprit = first_user;
constexpr Principal bystander = first_user + 20;  // The principals between these two are users too.

template <std::uint32_t Release, class JobContext = Context>
const Application& release() {
  static const Application numbered = application<fault_matrix::Worker<JobContext>>().as_release(Release);
  return numbered;
}

std::string text_of(const client::Response& response) {
  using namespace fault_matrix;
  if (response.kind == client::Response::Kind::reply) {
    const Reply reply(response.request, response.message_type, response.payload);
    if (const auto* done = reply.as<Done>()) return fmt::format("done {}", done->total());
    if (const auto* failed = reply.as<Failed>()) return "failed " + failed->trap()->str();
    if (const auto* sums = reply.as<Totals>())
      return Sums{sums->begun(), sums->worked(), sums->failed(), sums->hosted(), sums->upgrades()}.text();
    return reply.as<Scheduled>() != nullptr ? "scheduled" : "no reply";
  }

  const std::string trap(trap_name(static_cast<TrapKind>(response.error.detail)));
  if (response.error.code == wire::WireError::trapped) return "trapped " + trap;
  if (response.error.code == wire::WireError::incomplete) return "incomplete " + trap;
  if (response.error.code == wire::WireError::pending) return "pending " + trap;
  if (response.error.code == wire::WireError::quarantined) return "quarantined";
  return response.to_error().message;
}

/// Each function returns a string that is empty until the reply arrives.
class JobClient final : public FailoverClient {
 public:
  using FailoverClient::FailoverClient;

  const std::string& submit(const Job& job) {
    return ask<fault_matrix::Submit>(wire::FrameKind::request, job.key, job.kind, job.fault, job.amount,
                                     job.is_delayed);
  }
  const std::string& read(std::uint64_t key, Fault fault) {
    return ask<fault_matrix::Read>(wire::FrameKind::query, key, fault);
  }

 private:
  template <class M>
  const std::string& ask(wire::FrameKind kind, std::uint64_t key, const auto&... fields) {
    const wire::FrameHeader header{
        .kind = kind, .message_type = message_id<M>, .actor_type = name_id("worker"), .key = key};
    return replies_[send(header, builder_.encode<M>(fields...))];
  }
  void on_response(const client::Response& response) override { replies_[response.request] = text_of(response); }

  MessageBuilder builder_{1024};
  std::map<std::uint64_t, std::string> replies_;
};

/// A standalone node or a cluster, whose members restart after each crash.
class Scenario {
 public:
  static inline Scenario* current = nullptr;

  Scenario(std::uint32_t size, std::uint64_t seed, const Application& application = release<1>())
      : random_(seed), members_(application, 0, seed) {
    current = this;
    members_.before_starts([access = open_access(), &application](NodeConfig& config) {
      config.client_access = access;
      if (&application == &release<1, Transaction>()) config.executors = 1;
    });
    members_.before_ends([this](std::uint32_t member) { disconnect(member); });
    members_.found(size, seed);
    settle();
  }
  ~Scenario() { current = nullptr; }
  Scenario(const Scenario&) = delete;
  Scenario& operator=(const Scenario&) = delete;

  /// Sends all jobs at once. Returns their replies when the service is stable again.
  std::vector<std::string> submit_all(const std::vector<Job>& jobs) {
    for (const Job& job : jobs) connect(job.client);

    std::vector<const std::string*> pending;
    for (const Job& job : jobs) pending.push_back(&clients_.at(job.client).submit(job));
    settle();

    std::vector<std::string> replies;
    for (const std::string* reply : pending) replies.push_back(*reply);
    return replies;
  }
  std::string submit(const Job& job) { return submit_all({job}).front(); }

  /// Returns the reply to a query. ClusterOracle checks that the other members have the same state.
  std::string read(std::uint64_t key, Fault fault = Fault::None) {
    const std::string& reply = connect(service).read(key, fault);
    run_until([&] { return !reply.empty(); });
    return reply;
  }

  void upgrade() {
    members_.install_release(release<2>());
    is_upgrading_ = true;
    REQUIRE(members_.at(members_.leader().value()).node().upgrades()->request({.attempt = 1, .release = 2}));
    run_until([&] { return members_.release_of(0) == 2; });
    settle();
  }

  /// Kills all members, so that they replay their journals.
  void restart() {
    for (std::uint32_t member = 0; member != size(); ++member) {
      disconnect(member);
      members_.kill(member, SimulatedMembers::Crash::process_crash);
    }
    settle();
  }

  /// Lets time pass in long steps.
  void pass(Duration duration) {
    const std::int64_t end_ns = now_ns() + duration.count();
    while (now_ns() < end_ns) {
      members_.clock().advance(Duration(10ms).count());
      members_.step();
      act();
    }
    settle();
  }

  void run_until(const std::function<bool()>& holds) {
    const bool held = members_.wait([&] {
      act();
      return holds();
    });
    REQUIRE_MESSAGE(held, describe());
  }

  [[nodiscard]] std::uint32_t size() const { return members_.size(); }
  [[nodiscard]] std::string describe() const { return members_.describe(); }
  [[nodiscard]] NodeStatus status(std::uint32_t member = 0) {
    return must(decode_status(members_.at(member).node().admin_handlers().status(true)));
  }
  /// Returns the highest number of crashes of one member.
  [[nodiscard]] std::size_t crashes() const { return std::ranges::max(crashes_); }
  void disable_faults() { are_faults_enabled_ = false; }

  // The handlers call these two functions.

  [[nodiscard]] bool are_faults_enabled() const {
    const auto member = members_.running_member();
    return are_faults_enabled_ && member && (!is_upgrading_ || members_.release_of(*member) == 2);
  }
  void crash(Fault fault) {
    if (fault == Fault::EndlessLoop) members_.stall_in_handler(Duration(400ms).count(), [this] { poll_clients(); });

    const auto member = members_.running_member();
    if (!member) return;  // Another executor has crashed during the stall.
    ++crashes_.at(*member);
    members_.crash_in_handler(SimulatedMembers::Crash::process_crash);
  }

 private:
  /// The token of a client is its principal.
  auto open_access() -> decltype(NodeConfig::client_access) {
    std::string lines = fmt::format("{} {}\n", service, token_id(std::to_string(service)));
    for (Principal user = culprit; user <= bystander; ++user)
      lines += fmt::format("{} {}\n", user, token_id(std::to_string(user)));

    const std::string path = scratch_.path() + "/credentials";
    REQUIRE(write_text_file(path, lines, 0600));
    return must(ClientAccess::open({.credentials = path, .allows_anonymous = true}));
  }

  JobClient& connect(Principal principal) {
    const std::string token = principal == anonymous ? "" : std::to_string(principal);
    JobClient& client = clients_.try_emplace(principal, members_, random_(), token).first->second;
    run_until([&] { return client.poll(); });
    return client;
  }
  void disconnect(std::uint32_t member) {
    for (auto& [principal, client] : clients_) client.on_member_end(member);
  }
  void poll_clients() {
    for (auto& [principal, client] : clients_) client.poll();
  }

  void reopen(std::uint32_t member) {
    disconnect(member);
    if (!members_.at(member).node().wants_reopening()) return members_.reopen(member);  // It switches its release.

    // Only a clean stop stores the first unseen batch, which the next skip needs.
    static_cast<void>(members_.poll_shutdown(member));
    members_.stop(member);
  }

  /// Restarts each member after a random delay, so that any of them may be the last to return.
  void act() {
    for (std::uint32_t member = 0; member != size(); ++member) {
      if (members_.wants_reopening(member) && random_() % 1000 == 0) reopen(member);
      if (!members_.is_up(member) && random_() % 100 == 0) members_.start(member);
    }
    poll_clients();
  }

  /// Runs until all clients have their replies, and all members have been ready for longer than a job's timers take.
  void settle() {
    std::int64_t unsettled_ns = now_ns();
    run_until([&] {
      const bool are_idle = std::ranges::all_of(clients_, [](const auto& each) { return each.second.is_idle(); });
      if (!are_idle || !members_.leader() || !are_all_up()) unsettled_ns = now_ns();
      return Duration(now_ns() - unsettled_ns) > 100ms && members_.all_caught_up() && are_all_ready();
    });
  }
  [[nodiscard]] bool are_all_up() const {
    for (std::uint32_t member = 0; member != size(); ++member)
      if (!members_.is_up(member) || members_.wants_reopening(member)) return false;
    return true;
  }
  [[nodiscard]] bool are_all_ready() {
    for (std::uint32_t member = 0; member != size(); ++member)
      if (!members_.at(member).node().health().why_failing(ready_check).empty()) return false;
    return true;
  }
  [[nodiscard]] std::int64_t now_ns() { return members_.clock().steady_ns(); }

  ScratchDirectory scratch_;
  std::mt19937_64 random_;
  SimulatedMembers members_;
  std::map<Principal, JobClient> clients_;
  std::array<std::size_t, 3> crashes_{};  // By member.
  bool are_faults_enabled_ = true;
  bool is_upgrading_ = false;
};

std::multiset<std::string> problems_of(const NodeStatus& status) {
  std::multiset<std::string> problems;
  if (status.stuck_calls)
    for (const auto& stuck : status.stuck_calls->first)
      problems.insert(fmt::format("stuck {} {}", stuck.handler, stuck.trap));
  for (const auto& loss : status.losses)
    for (std::uint64_t i = 0; i != loss.count; ++i) problems.insert(fmt::format("lost {} {}", loss.message, loss.trap));
  return problems;
}

/// One fault in one kind of invocation.
class Cell {
 public:
  /// Harmless jobs of the same kind run on the same actors before, beside and after the `faulty` one.
  Cell(std::uint32_t size, std::uint64_t seed, const Job& faulty)
      : faulty_(faulty),
        run_(size, seed, faulty.kind == Kind::Transaction ? release<1, Transaction>() : release<1>()) {}

  void check() {
    const Principal sender = faulty_.client;
    check_replies({{bystander, Kind::Send}});  // This creates both workers.
    check_replies({job_of(sender), job_of(bystander)});

    if (faulty_.kind == Kind::Query) {
      CHECK(run_.read(1, faulty_.fault) == model_.read(1, faulty_.fault));
    } else {
      check_replies({job_of(bystander), faulty_, job_of(sender), job_of(bystander)});
    }
    if (faulty_.kind == Kind::Upgraded) {
      run_.upgrade();
      model_.upgrade();
    }
    check_replies({job_of(sender), job_of(bystander)});
    check_state();

    run_.restart();
    check_state();
    check_replies({job_of(sender), job_of(bystander)});

    run_.pass(40s);
    model_.end_bans();
    check_replies({job_of(sender), job_of(bystander)});
    check_state();
  }

 private:
  /// Returns a harmless job. Its amount is a bit that no other job has.
  Job job_of(Principal client) {
    return {client, faulty_.kind, Fault::None, std::int64_t{4} << jobs_++, faulty_.is_delayed};
  }

  void check_replies(const std::vector<Job>& jobs) {
    const std::vector<std::string> expected = model_.submit_all(jobs);
    const std::vector<std::string> replies = run_.submit_all(jobs);
    REQUIRE_MESSAGE(fmt::format("{}", replies) == fmt::format("{}", expected), run_.describe());
  }

  void check_state() {
    INFO(run_.describe());
    for (const std::uint64_t key : {std::uint64_t{1}, 1 + peer_offset}) REQUIRE(run_.read(key) == model_.read(key));

    for (std::uint32_t member = 0; member != run_.size(); ++member) {
      const NodeStatus status = run_.status(member);
      REQUIRE(fmt::format("{}", problems_of(status)) == fmt::format("{}", model_.problems()));
      REQUIRE(status.skips.size() == model_.skips());
    }
  }

  Job faulty_;
  Scenario run_;
  fault_matrix::Model model_;
  int jobs_ = 0;
};

/// Calls `check` for each seed, with a standalone node (size 0) and with three members.
void for_each_run(const std::function<void(std::uint32_t size, std::uint64_t seed)>& check) {
  for (const std::uint64_t seed : chosen_seeds(1)) {
    for (const std::uint32_t size : {0U, 3U}) {
      INFO("size ", size, "; repeat with: LOCKSTEP_SEED=", seed);
      check(size, seed);
    }
  }
}

void check_row(Kind kind, bool is_delayed) {
  for (const Fault fault : fault_matrix::EnumValuesFault()) {
    if (fault == Fault::None || (kind == Kind::Query && fault_matrix::Model::is_crash(fault))) continue;

    const std::string name = fmt::format("{} in {}", EnumNameFault(fault), EnumNameKind(kind));
    SUBCASE(name.c_str()) {
      for_each_run([&](std::uint32_t size, std::uint64_t seed) {
        const std::uint64_t cell_seed = 100 * seed + 10U * std::to_underlying(kind) + std::to_underlying(fault);
        const Principal client = std::array{culprit, service, anonymous}[cell_seed % 3];
        Cell(size, cell_seed, {client, kind, fault, 2, is_delayed}).check();
      });
    }
  }
}

TEST_CASE("each fault in each kind of invocation has the results of the model") {
  for (const Kind kind : fault_matrix::EnumValuesKind()) check_row(kind, false);
}

TEST_CASE("each fault that follows a timer has the results of the model") {
  for (const Kind kind : {Kind::Transaction, Kind::Call, Kind::Outcome, Kind::Send, Kind::HostedChange})
    check_row(kind, true);
}

/// Returns jobs that crash, for the workers from 1 to `count`.
std::vector<Job> crashing_jobs(Principal client, Kind kind, std::uint64_t count) {
  std::vector<Job> jobs;
  for (std::uint64_t key = 1; key <= count; ++key)
    jobs.push_back({.client = client, .kind = kind, .fault = Fault::WildPointer, .key = key});
  return jobs;
}

TEST_CASE("200 pipelined requests of one user whose sends crash need one skip") {
  for_each_run([](std::uint32_t size, std::uint64_t seed) {
    Scenario run(size, seed);
    std::vector<Job> jobs = crashing_jobs(culprit, Kind::Send, 200);
    jobs.push_back({bystander, Kind::Send});

    const std::vector<std::string> replies = run.submit_all(jobs);
    INFO(run.describe());
    CHECK(std::ranges::count(replies, "trapped skipped") + std::ranges::count(replies, "quarantined") == 200);
    CHECK(replies.back() == "done 1");
    CHECK(run.read(1) == Sums{.begun = 1}.text());
    CHECK(run.status().skips.size() == 1);
    CHECK(run.status().losses.empty());
    CHECK(run.crashes() <= crashes_per_round);
  });
}

TEST_CASE("a timer or upgraded() that crashes for 200 actors needs at most three rounds of skips") {
  for_each_run([](std::uint32_t size, std::uint64_t seed) {
    for (const Kind kind : {Kind::Timer, Kind::Upgraded}) {
      INFO(std::string(EnumNameKind(kind)));
      Scenario run(size, seed);
      run.submit_all(crashing_jobs(service, kind, 200));
      if (kind == Kind::Upgraded) run.upgrade();

      INFO(run.describe());
      CHECK(run.status().stuck_calls.value().count == 200);
      CHECK(run.crashes() <= 3 * crashes_per_round);
      // Members can crash in different invocations, and the second round then skips one for each member.
      CHECK(run.status().skips.size() <= 2 + run.size());

      // The timers and this send have the same handler.
      CHECK(run.submit({.client = bystander, .kind = Kind::Send, .key = 201}) == "done 1");
    }
  });
}

TEST_CASE("a suspension fails calls, and delays harmless timers until it ends") {
  for_each_run([](std::uint32_t size, std::uint64_t seed) {
    Scenario run(size, seed);
    for (const Job& job : crashing_jobs(service, Kind::Timer, 3)) run.submit(job);
    const std::size_t crashes = run.crashes();

    CHECK(run.submit({.client = bystander, .kind = Kind::Call, .key = 4}) == "failed skipped");
    CHECK(run.submit({.client = bystander, .kind = Kind::Timer, .key = 5}) == "scheduled");
    run.pass(4min);
    CHECK(run.read(5) == Sums{.begun = 1}.text());
    CHECK(run.crashes() == crashes);

    run.disable_faults();
    run.pass(3min);  // A stuck timer is retried once a minute.
    CHECK(run.read(5) == Sums{.begun = 1, .worked = 1}.text());
    CHECK(run.read(1) == Sums{.begun = 1}.text());  // A timer that has crashed waits for an operator.
    CHECK(run.submit({.client = bystander, .kind = Kind::Call, .key = 4}) == "done 1");
  });
}

TEST_CASE("only the twentieth user who crashes a handler shuts out other users, and no service") {
  for_each_run([](std::uint32_t size, std::uint64_t seed) {
    Scenario run(size, seed);
    for (std::uint64_t users = 1; users <= 20; ++users) {
      CAPTURE(users);
      const Job crashing{.client = culprit + users - 1, .fault = Fault::WildPointer, .key = 1 + users % 4};
      REQUIRE(run.submit(crashing) == "trapped skipped");

      const std::string done = fmt::format("done {}", users);
      REQUIRE(run.submit({bystander}) == (users < 20 ? done : "quarantined"));
      REQUIRE(run.submit({service}) == done);
    }

    run.pass(6min);
    CHECK(run.submit({bystander}) == "done 20");
  });
}

}  // namespace lockstep::fault_simulation_test

bool fault_matrix::are_faults_enabled() {
  return lockstep::fault_simulation_test::Scenario::current->are_faults_enabled();
}

void fault_matrix::crash(Fault fault) {
  lockstep::fault_simulation_test::Scenario::current->crash(fault);
}
