// SPDX-License-Identifier: Apache-2.0
// Implements `recover unfence`. See server/admin/unfence_api.hpp for --admin, and server/recovery/unfence.hpp for
// --data.
#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>
#include <thread>

#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "server/admin/admin_client.hpp"
#include "server/admin/unfence_api.hpp"
#include "server/recovery/unfence.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/member_discovery.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

class UnfenceCommand {
 public:
  explicit UnfenceCommand(const Application* application) : application_(application) {}

  std::vector<std::string> admins;
  std::string data;
  std::uint32_t source = 0;
  std::uint32_t timeout_ms = 600'000;
  bool is_confirmed = false;
  bool json = false;

  ExitCode run() {
    if (!data.empty() && (!admins.empty() || source != 0))
      return report(
          {ErrorCode::usage, "use --admin for running members, or --data without --source for a stopped node"});
    const Result<void> done = data.empty() ? unfence_members() : unfence_directory();
    if (!done) result_["error"] = done.error().message;
    if (json) print_json_line(result_);
    return conclude(done);
  }

 private:
  using Time = std::chrono::steady_clock::time_point;
  static Time after_ms(std::int64_t ms) { return std::chrono::steady_clock::now() + std::chrono::milliseconds(ms); }

  template <class... Args>
  void say(fmt::format_string<Args...> format, Args&&... args) const {
    fmt::print(json ? stderr : stdout, "{}\n", fmt::format(format, std::forward<Args>(args)...));
    std::fflush(stdout);
  }

  /// Prints what a break may change. Fails unless the operator has confirmed it.
  Result<void> confirm(const DoubtedRequests& doubted, const std::string& command) {
    result_["break"] = doubted;
    std::string text = doubted.text();
    text.pop_back();
    say("{}", text);
    if (is_confirmed) return {};
    result_["outcome"] = "unconfirmed";
    return fail(ErrorCode::diverged,
                fmt::format("acknowledged results may change, so nothing was done; to accept that, run: {} --confirm",
                            command));
  }

  Result<void> unfence_directory() {
    PosixDisk disk;
    install_crash_handler();
    std::optional<Progress> progress;
    const auto show = [&](std::uint64_t seq, std::uint64_t last_seq) {
      if (!progress) progress.emplace("replaying", "messages", last_seq);
      progress->update(seq);
    };
    const auto unfenced = LOCKSTEP_TRY(cluster::unfence(disk, data, {application_, is_confirmed, true, show}));
    progress.reset();
    result_.update({{"outcome", "unfenced"},
                    {"data", data},
                    {"diverged_at_batch", unfenced.diverged_at},
                    {"crashed_invocation", unfenced.crashed_at},
                    {"from_snapshot", unfenced.from_snapshot},
                    {"bundle", unfenced.bundle}});
    if (unfenced.doubted) {
      say("{}: no snapshot has the state that clients saw, and a replay gives another one", data);
      LOCKSTEP_TRY(confirm(*unfenced.doubted, next_command("recover unfence", data)));
      say("{}: the node continues from the replayed state, and its journal records the break", data);
      if (!unfenced.bundle.empty()) say("{} has the journal and the hashes from before the break", unfenced.bundle);
      say("next: run `upgrade --data {}` with the executable that fixes the cause, and start the node",
          shell_word(data));
    } else if (unfenced.diverged_at != 0) {
      say("{}: the member diverged at batch {}; its next start replaces its state with the leader's", data,
          unfenced.diverged_at);
    } else {
      say("{}: invocation {}, which crashed the program, will be executed again", data, unfenced.crashed_at);
      say("{}: the next start replays the journal from {}; fix the program or hardware first", data,
          unfenced.from_snapshot == 0 ? std::string("the first batch")
                                      : fmt::format("the snapshot of batch {}", unfenced.from_snapshot));
    }
    return {};
  }

  /// Makes plans until `is_done` accepts one. `awaited` completes the sentence "waiting until ...".
  Result<UnfencePlan> await(const Unfencer& members, const std::string& awaited, std::int64_t limit_ms,
                            const std::function<bool(const UnfencePlan&)>& is_done) const {
    constexpr std::int64_t note_interval_ms = 5000;
    const Time deadline = after_ms(limit_ms);
    for (Time next_note = after_ms(note_interval_ms);; std::this_thread::sleep_for(std::chrono::milliseconds(200))) {
      auto plan = members.plan(source);
      if (plan ? is_done(*plan) : plan.error().code == ErrorCode::usage) return plan;
      const std::string obstacle = plan ? join(plan->unreachable, "; ") : plan.error().message;
      const std::string state = fmt::format("waiting until {}{}{}", awaited, obstacle.empty() ? "" : ": ", obstacle);
      if (after_ms(0) >= deadline)
        return fail(ErrorCode::incomplete,
                    fmt::format("gave up {}; check the members' logs, and run the command again", state));
      if (after_ms(0) < next_note) continue;
      fmt::print(stderr, "{}\n", state);
      next_note = after_ms(note_interval_ms);
    }
  }

  static std::string missing_text(const UnfencePlan& plan) {
    return fmt::format("node {} has not answered; check that it runs, and that --admin has its address",
                       plan.missing_voters.front());
  }

  Result<void> unfence_members() {
    const Unfencer members = unfencer_for(LOCKSTEP_TRY(find_members(admins)));

    // A member that has just been fenced is restarting, and the leader may not have its hashes yet.
    const Time settled = after_ms(2000);
    const auto is_settled = [&](const UnfencePlan& plan) {
      return (plan.unreachable.empty() && !plan.needed_break.exists()) || after_ms(0) >= settled;
    };
    const std::int64_t limit_ms = std::min<std::int64_t>(timeout_ms, default_timeout_ms(20'000));
    const UnfencePlan plan = LOCKSTEP_TRY(await(members, "the members report their states", limit_ms, is_settled));

    result_["source"] = plan.source.node;
    for (const std::string& error : plan.unreachable) say("warning: {}", error);
    for (const MemberReport& member : plan.fenced) {
      result_["fenced"].push_back(member.node);
      say("node {} is fenced: it {}", member.node, member.reason);
    }
    if (plan.fenced.empty()) {
      if (!plan.missing_voters.empty())
        return fail(ErrorCode::incomplete, "no member that has answered is fenced, but " + missing_text(plan));
      result_["outcome"] = "unchanged";
      say("no member is fenced");
      return {};
    }

    if (source != 0 && source != plan.source.node) return replace_leader(members, plan);
    LOCKSTEP_TRY(explain(members, plan));
    return plan.source.serves ? bring_back(members, plan) : resume(members, plan, plan.fenced.size());
  }

  /// Continues from the fenced member of --source, although another one serves.
  Result<void> replace_leader(const Unfencer& members, const UnfencePlan& plan) {
    const auto chosen = std::ranges::find(plan.fenced, source, &MemberReport::node);
    if (chosen == plan.fenced.end() || (!plan.dispute && !chosen->keeps_state))
      return fail(
          ErrorCode::usage,
          fmt::format("node {} is serving clients, so the cluster keeps its state; remove --source", plan.source.node));
    const std::vector<std::uint64_t>& voters = plan.source.voters;
    if (std::ranges::count(voters, source) == 0)
      return fail(ErrorCode::usage, fmt::format("--source {}: that node is not a voter", source));
    if (2 * plan.missing_voters.size() >= voters.size()) return fail(ErrorCode::incomplete, missing_text(plan));

    say("node {} must stop serving, and give up its results", plan.source.node);
    if (!is_confirmed) return confirm(members.disputed(plan, *chosen), command_from(source));

    LOCKSTEP_TRY(members.fence_all(plan, plan.dispute ? plan.dispute->batch : chosen->fenced_batch));
    const auto are_all_fenced = [&](const UnfencePlan& now) {
      return now.fenced.size() >= plan.fenced.size() + plan.executing.size();
    };
    const UnfencePlan next = LOCKSTEP_TRY(await(members, "all members are fenced", timeout_ms, are_all_fenced));
    result_["source"] = next.source.node;
    LOCKSTEP_TRY(explain(members, next));
    return resume(members, next, next.fenced.size());
  }

  [[nodiscard]] std::string command_from(std::uint64_t node) const {
    return unfence_command(admins) + (node == 0 ? "" : fmt::format(" --source {}", node));
  }

  static std::string names_of(const Dispute::Side& side) {
    return join(side, " and ", [](const MemberReport& member) { return fmt::format("node {}", member.node); });
  }

  void show_sides(const Dispute& dispute) {
    say("no majority confirms the state of node {} at batch {}:", dispute.sides.front().front().node, dispute.batch);
    result_["dispute"] = {{"batch", dispute.batch}};
    for (const Dispute::Side& side : dispute.sides) {
      const MemberReport& first = side.front();
      nlohmann::json& listed = result_["dispute"]["sides"].emplace_back();
      for (const MemberReport& member : side) listed["nodes"].push_back(member.node);
      if (first.hashed_batch != dispute.batch) continue;
      listed.update({{"root", first.root}, {"effects", first.effects}});
      say("  root {:.12}, effects {:.12}: {}", first.root, first.effects, names_of(side));
    }
  }

  DisputeVerdict replay(const Unfencer& members, const Dispute& dispute) const {
    say("replaying the disputed batches; --source with --confirm omits this step");
    const Time deadline = after_ms(timeout_ms);
    return members.judge(dispute, [&]() -> Result<void> {
      std::this_thread::sleep_for(std::chrono::milliseconds(100));
      if (after_ms(0) < deadline) return {};
      return fail(ErrorCode::incomplete, "the replay has exceeded --timeout-ms");
    });
  }

  /// Fails if the source may be the faulty member, so that only an operator can choose it. The operator must also
  /// confirm that choice, unless the source's own replay supports it.
  Result<void> settle(const Unfencer& members, const UnfencePlan& plan) {
    const Dispute& dispute = plan.dispute.value();
    show_sides(dispute);
    const DisputeVerdict verdict = replay(members, dispute);
    if (!verdict.needs_choice) {
      say("a replay supports none of the other members");
      return {};
    }

    for (const std::string& failure : verdict.failures) say("{}", failure);
    if (verdict.depends_on_host) {
      say("a replay supports each side on its own host, so their environments differ");
    } else if (verdict.supported) {
      result_["dispute"]["supported_side"] = *verdict.supported;
      say("a replay supports {}", names_of(dispute.sides[*verdict.supported]));
    } else if (verdict.failures.empty()) {
      say("a replay supports neither side, so the program is not deterministic");
    }

    const bool is_reproduced = verdict.depends_on_host || verdict.supported == 0;
    if (is_reproduced && source != 0) return {};

    const Dispute::Side& rivals = dispute.sides[std::max<std::size_t>(verdict.supported.value_or(1), 1)];
    const DoubtedRequests replies = members.disputed(plan, rivals.front());
    result_["dispute"]["replies"] = replies;
    result_["outcome"] = "disputed";
    say("with the state of {}, {}`replay bisect` on the bundles of two members names the fields that differ",
        names_of(rivals), replies.text());
    return fail(ErrorCode::diverged, fmt::format("nothing was done; choose a state:\n  to keep that of {}, run: {} "
                                                 "--confirm\n  to keep that of node {}, run: {}{}",
                                                 names_of(rivals), command_from(rivals.front().node), plan.source.node,
                                                 command_from(plan.source.node), is_reproduced ? "" : " --confirm"));
  }

  Result<void> explain(const Unfencer& members, const UnfencePlan& plan) {
    if (plan.dispute && (source == 0 || !is_confirmed)) LOCKSTEP_TRY(settle(members, plan));
    if (!plan.needed_break.exists()) {
      say("node {} has the state that clients saw{}", plan.source.node,
          plan.source.last_break.exists() ? " since the last break" : "");
      return {};
    }
    for (const std::string& doubt : plan.doubts) say("{}", doubt);
    // A leader that has just been fenced does not answer while it saves that state.
    if (!plan.source.serves && !plan.missing_voters.empty() && source == 0)
      return fail(
          ErrorCode::incomplete,
          fmt::format(
              "another member may have the state that clients saw: {}. If it is lost for good, run: {} --source {}",
              missing_text(plan), unfence_command(admins), plan.source.node));
    if (!plan.source.serves && !plan.source.has_state)
      say("to see the replies of a replay, which ends with DIVERGED, run your program on node {} with: state export "
          "--requests --from {} --data "
          "{}",
          plan.source.node, plan.needed_break.equal_seq + 1, shell_word(plan.source.data));
    return confirm(members.doubted(plan), command_from(source));
  }

  /// Starts a step. The reply can be lost, because the member restarts, so only the next plans show the result.
  void start(const Unfencer& members, const UnfencePlan& plan) {
    const Result<void> started = members.start(plan);
    if (started || started.error().message == last_warning_) return;
    last_warning_ = started.error().message;
    fmt::print(stderr, "warning: {}\n", last_warning_);
  }

  Result<void> resume(const Unfencer& members, const UnfencePlan& plan, std::size_t attempts_left) {
    const MemberReport& chosen = plan.source;
    const auto has_ended = [&](const UnfencePlan& now) {
      const auto fenced = std::ranges::find(now.fenced, chosen.node, &MemberReport::node);
      return now.source.serves || (fenced != now.fenced.end() && fenced->incarnation != chosen.incarnation);
    };
    start(members, plan);
    const UnfencePlan next =
        LOCKSTEP_TRY(await(members, fmt::format("node {} serves", chosen.node), timeout_ms, has_ended));
    if (!next.source.serves) {
      say("node {} could not reproduce its state, and is fenced again", chosen.node);
      // A confirmation holds for a wider break only if the operator has seen it.
      if (!plan.needed_break.exists() || next.needed_break.equal_batch < plan.needed_break.equal_batch)
        is_confirmed = false;
      if (!chosen.has_state || attempts_left == 0)
        return fail(ErrorCode::diverged, fmt::format("no member serves; read the log of node {}, and run: {}",
                                                     chosen.node, unfence_command(admins)));
      LOCKSTEP_TRY(explain(members, next));
      return resume(members, next, attempts_left - 1);
    }

    result_["outcome"] = "resumed";
    if (plan.needed_break.exists()) {
      say("the journal records the break, and the log of node {} names a bundle with the old hashes", chosen.node);
      return await_epoch(members, plan);
    }

    say("done: node {} is serving", chosen.node);
    if (plan.fenced.size() > 1)
      say("the other members stay fenced, because they would diverge again; until they are back, no other member can "
          "take over\n"
          "next: fix the cause, with `upgrade` if it is in the program, and then run: {}",
          unfence_command(admins));
    return {};
  }

  /// Waits for the members that fetch the state of the new epoch by themselves.
  Result<void> await_epoch(const Unfencer& members, const UnfencePlan& plan) {
    say("node {} is serving", plan.source.node);
    const auto has_ended = [&](const UnfencePlan& now) {
      const auto is_settled = [&](const MemberReport& member) {
        const auto fenced = std::ranges::find(now.fenced, member.node, &MemberReport::node);
        if (fenced != now.fenced.end()) return fenced->epoch >= now.source.epoch && !fenced->is_rejoining;
        return member.node == plan.source.node || std::ranges::count(now.agreed, member.node) != 0;
      };
      return !now.source.serves || std::ranges::all_of(plan.fenced, is_settled);
    };
    const UnfencePlan last = LOCKSTEP_TRY(await(members, "the other members have its state", timeout_ms, has_ended));
    if (!last.source.serves) return diverged_again();

    for (const MemberReport& member : last.fenced)
      say("node {} stays fenced, because it {}", member.node,
          member.keeps_state ? "has the state of the results that the break omits" : member.reason);
    if (!last.missing_voters.empty()) say("warning: {}", missing_text(last));
    if (last.fenced.empty())
      say("done: the other members have fetched its state; they diverge again unless you fix the cause");
    else
      say("next: fix the cause, with `upgrade` if it is in the program, and then run: {}", unfence_command(admins));
    return {};
  }

  [[nodiscard]] std::unexpected<Error> diverged_again() const {
    return fail(
        ErrorCode::diverged,
        "the members have diverged again, and none serves; to restore the service before you fix the cause, run: " +
            unfence_command(admins));
  }

  void show_omitted(const Unfencer& members, const UnfencePlan& plan, const MemberReport& member) {
    const auto omitted = members.omitted(plan, member);
    if (!omitted) return say("warning: node {} cannot list its results: {}", member.node, omitted.error().message);

    result_["omitted"].push_back({{"node", member.node}, {"results", *omitted}});
    say("node {} gives up its results, which a break omits; {}its folders diverged-* and bundle-* keep the evidence",
        member.node, omitted->text());
  }

  Result<void> bring_back(const Unfencer& members, const UnfencePlan& plan) {
    if (const HistoryBreak confirmed = plan.needed_break; confirmed.exists()) {
      start(members, plan);
      const auto is_recorded = [&](const UnfencePlan& now) { return now.source.last_break == confirmed; };
      LOCKSTEP_TRY(await(members, "the journal has the break", default_timeout_ms(20'000), is_recorded));
      say("the journal records the break");
    }

    // One member at a time, because each restarts twice and may be needed for the quorum.
    for (const MemberReport& member : plan.fenced) {
      if (member.omitted_by.exists()) show_omitted(members, plan, member);
      say("node {} is fetching a new snapshot from the leader", member.node);
      bool is_back = false;
      const auto has_ended = [&](UnfencePlan now) {
        is_back = std::ranges::count(now.agreed, member.node) != 0;
        std::erase_if(now.fenced, [&](const MemberReport& each) { return each.node != member.node; });
        if (now.fenced.empty()) return is_back;
        if (!now.source.serves || now.needed_break.exists() || now.fenced[0].fenced_batch != member.fenced_batch)
          return true;
        start(members, now);
        return false;
      };
      const std::string awaited = fmt::format("node {} is back", member.node);
      if (!LOCKSTEP_TRY(await(members, awaited, timeout_ms, has_ended)).source.serves) return diverged_again();
      if (!is_back)
        return fail(ErrorCode::diverged, fmt::format("a member has diverged again, so the cause is still there; see "
                                                     "`cluster status`, fix the cause, and run: {}",
                                                     unfence_command(admins)));
    }
    result_["outcome"] = "unfenced";
    say("done: {}",
        plan.missing_voters.empty() ? "no member is fenced" : "those members are back, but " + missing_text(plan));
    return {};
  }

  const Application* application_;
  nlohmann::json result_{{"schema", "lockstep.cluster.unfence/2"}, {"outcome", "failed"}};
  std::string last_warning_;
};

}  // namespace

void add_unfence(cli::Command recover, const Application* application) {
  auto own = std::make_shared<UnfenceCommand>(application);
  cli::Command command = recover.add("unfence", "Let nodes execute again after a divergence or repeated crashes",
                                     [own] { return own->run(); });
  add_admin_list(command, &own->admins);
  command.text("--data", &own->data, "Instead of --admin: data directory of a stopped node, such as a standalone one");
  command.flag("--confirm", &own->is_confirmed,
               "Continue although the listed results may differ from what clients were told");
  command.integer("--source", &own->source,
                  "ID of the member whose state to keep (default: the one that clients saw, unless that is disputed)",
                  1, 63);
  command.integer("--timeout-ms", &own->timeout_ms, "Time to wait for each member to come back", 1, 86'400'000);
  add_admin_options(command);
  command.json_flag(&own->json);
}

}  // namespace lockstep
