// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Makes the offices of one group nondeterministic or flips a bit of one member, restarts the members, and runs
/// `recover unfence` as an operator would. The oracle: each reply continues the history of all earlier replies, except
/// for those that a confirmed break has named by then. Every reply that follows from a flipped bit must be among those.
///
/// Only a hash can reveal a changed result, so no fault strikes between a nondeterministic request and its checkpoint.

#include "server/startup/unfence.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulation/linked_groups.hpp"
#include "tests/simulator/fault_injector.hpp"

namespace lockstep::linked_groups {

class DivergenceIncidents {
 public:
  DivergenceIncidents(LinkedGroups& linked, std::size_t group, const FaultKinds& faults, Totals& totals)
      : linked_(linked),
        members_(linked.groups[group]),
        acknowledged_(linked.results[group].acknowledged),
        injector_(
            members_, linked.below(UINT64_MAX), [](std::uint32_t) {}, faults),
        totals_(totals) {
    members_.oracle().disable_state_checks();
    before_report = std::bind_front(&DivergenceIncidents::on_report, this);
    before_reading_digest = std::bind_front(&DivergenceIncidents::flip_bit, this);
    linked.before_step = [this, others = linked.before_step] {
      check_replies();
      others();
    };
  }
  ~DivergenceIncidents() {
    before_report = nullptr;
    before_reading_digest = nullptr;
    linked_.before_step = nullptr;
  }

  void run() {
    linked_.has_load = true;
    for (int incident = 0; incident != 2; ++incident) {
      run_faulty_request();
      for (int step = 0; step != 4000 && linked_.violation().empty(); ++step) {
        if (!is_standalone()) injector_.step();
        if (linked_.below(1000) == 0) restart_some();
        if (linked_.below(500) == 0) unfence();
        linked_.step();
      }
      injector_.stop();
      await("a member is still fenced", [&] { return linked_.below(100) == 0 && unfence(); });
      take_snapshots();
      check_flipped_bit();
    }
    linked_.before_step = nullptr;
    for (const auto& [place, digest] : seen_) {
      if (may_be_only_rebuilt(digest))
        ++totals_["rebuilt_digests"];
      else
        acknowledged_.insert(digest);
    }
    linked_.drain();
  }

 private:
  using Crash = SimulatedMembers::Crash;

  [[nodiscard]] bool is_standalone() const { return members_.size() == 1; }
  [[nodiscard]] std::vector<std::uint32_t> running() const {
    std::vector<std::uint32_t> all;
    for (std::uint32_t i = 0; i != members_.size(); ++i)
      if (members_.is_up(i)) all.push_back(i);
    return all;
  }
  void await(const char* failure, const std::function<bool()>& holds) {
    if (!linked_.run_until(holds, 30s)) members_.oracle().report_violation(invariant::convergence, failure);
  }

  /// With few values, the request behaves like a cache that some processes share. With many, it is like a clock.
  void on_report(HistoryStep& step) {
    const std::optional<std::uint32_t> member = members_.running_member();
    if (!member && !is_replaying_offline_) return;
    const bool is_next = victim_ ? flipped_ != 0 && step.previous == flipped_ : step.seq > newest_seq_;
    if (faulty_seq_ == 0 && is_next) faulty_seq_ = step.seq;
    newest_seq_ = std::max(newest_seq_, step.seq);
    if (step.seq == faulty_seq_) step.digest += linked_.below(values_);
    steps_[step.digest] = step;
  }

  /// No write barrier sees the change.
  void flip_bit(std::uint64_t& memory) {
    if (!victim_ || members_.running_member() != victim_ || flipped_ != 0 || memory == 0) return;
    memory ^= std::uint64_t{1} << linked_.below(64);
    flipped_ = memory;
    members_.trace("a bit flips on node {}", *victim_ + 1);
    ++totals_[members_.leader() == victim_ ? "bits_flipped_on_leaders" : "bits_flipped_on_followers"];
  }

  void check_flipped_bit() {
    for (const auto& [place, digest] : seen_) {
      if (flipped_ == 0 || steps_.at(digest).previous != flipped_) continue;
      members_.oracle().report_violation(invariant::results_are_final, "the state with the flipped bit has prevailed");
    }
    victim_.reset();
    flipped_ = 0;
  }

  void run_faulty_request() {
    values_ = linked_.below(3) == 0 ? UINT64_MAX : 2;
    await("the members have not caught up", [&] { return members_.all_caught_up() && newest_seq_ != 0; });
    if (running().size() >= 3 && linked_.below(3) == 0) {
      victim_ = linked_.below(2) == 0 ? members_.leader() : running().at(linked_.below(running().size()));
      values_ = 1;
    }
    faulty_seq_ = 0;
    const auto has_hash = [&](std::uint32_t member) {
      const HashLogContent recorded = must(read_hash_log(members_.at(member).disk(), "/node"));
      return faulty_seq_ != 0 && !recorded.entries.empty() && recorded.entries.back().last_seq >= faulty_seq_;
    };
    await("no checkpoint follows the request",
          [&] { return linked_.below(50) == 0 && std::ranges::all_of(running(), has_hash); });
    members_.trace("seq {} was faulty", faulty_seq_);
    for (const std::uint32_t member : running()) {
      MemoryDisk& disk = members_.at(member).disk();
      REQUIRE(disk.sync(must(OwnedFile::open(disk, "/node/hashlog", OpenMode::append)).id()));
    }
  }

  void restart_some() {
    const bool restarts_all = linked_.below(2) == 0;
    const bool is_clean = linked_.below(2) == 0 || members_.durability() == Durability::none;
    for (const std::uint32_t member : running()) {
      if (!restarts_all && linked_.below(3) != 0) continue;
      if (is_clean) linked_.run_until([&] { return members_.poll_shutdown(member); });
      if (is_clean && members_.tolerates_power_cut(member)) {
        members_.stop(member);
      } else {
        members_.kill(member, Crash::process_crash);
      }
      if (!members_.start(member, is_standalone()) && is_standalone()) unfence_standalone();
    }
  }

  void unfence_standalone() {
    members_.kill(0, Crash::process_crash);
    MemoryDisk disk = members_.disk_of(0).copy();
    is_replaying_offline_ = true;
    const auto unfenced = cluster::unfence(disk, "/node", {&linked_.application(), true, false});
    is_replaying_offline_ = false;
    if (unfenced) confirm(unfenced->doubted.value().range);
    // This replay may happen to reproduce the hashes.
    if (!unfenced) REQUIRE_MESSAGE(unfenced.error().message.contains("nothing to unfence"), unfenced.error().message);
    members_.replace_disk(0, std::move(disk));
    if (!members_.start(0, !unfenced) && !unfenced) unfence_standalone();
  }

  /// Takes one step of the command. Returns true if all members execute.
  bool unfence() {
    const Unfencer command = unfencer_of(members_);
    const auto plan = command.plan(choice_);
    if (plan ? plan->source.serves && !plan->dispute : plan.error().code == ErrorCode::usage) choice_ = 0;
    if (!plan || plan->fenced.empty()) return plan && plan->agreed.size() == running().size();
    if (plan->dispute && choice_ != plan->source.node && !accepts_source(command, *plan)) return false;
    if (plan->needed_break.exists()) confirm(plan->needed_break);
    if (!plan->source.serves)
      members_.trace("the operator resumes node {}; {}", plan->source.node, join(plan->doubts, "; "));
    if (!plan->needed_break.exists()) ++totals_[plan->source.serves ? "fetch_steps" : "lossless_resumptions"];
    REQUIRE(command.start(*plan));
    return false;
  }

  /// The operator takes the side that a replay supports, and waits if a replay is not possible.
  bool accepts_source(const Unfencer& command, const UnfencePlan& plan) {
    const DisputeVerdict verdict = command.judge(*plan.dispute, {});
    if (!verdict.needs_choice) return true;
    ++totals_["disputes"];
    // Only the application's author can judge a nondeterministic request.
    if (!victim_ || verdict.supported == 0U) return true;
    if (!verdict.supported) return false;

    choice_ = plan.dispute->sides[*verdict.supported].front().node;
    members_.trace("the operator chooses node {}", choice_);
    if (plan.source.serves) REQUIRE(command.fence_all(plan));
    return false;
  }

  void confirm(const HistoryBreak& named) {
    members_.trace("the operator confirms that {}", named.text());
    ++totals_["breaks"];
    check_replies();
    std::erase_if(seen_, [&](const auto& each) { return steps_.at(each.second).seq > named.equal_seq; });
    breaks_.emplace_back(named.equal_seq, newest_seq_);
  }

  /// A break keeps a hosted object as its rebuild leaves it. Later replies then continue the digests of that rebuild,
  /// which no client has seen, while the office may still list the original ones.
  [[nodiscard]] bool may_be_only_rebuilt(std::uint64_t digest) const {
    const bool has_hosted_objects = std::ranges::count(linked_.setup().payments, std::string_view("hosted")) != 0;
    const std::uint64_t seq = steps_.at(digest).seq;
    const auto names_seq = [&](const auto& seqs) { return seqs.first < seq && seq <= seqs.second; };
    return has_hosted_objects && !told_.contains(digest) && std::ranges::any_of(breaks_, names_seq);
  }

  [[nodiscard]] bool has_saving_batch(std::uint32_t member, std::uint64_t first) {
    auto reader = must(JournalReader::open(members_.at(member).disk(), "/node", 0));
    while (const auto batch = must(reader.next()))
      if (batch->header->index >= first && saves_objects(*batch)) return true;
    return false;
  }

  /// No replay runs the nondeterministic request afterwards, as after an upgrade to its fix.
  void take_snapshots() {
    const auto has_saved = [&, first = members_.status(running().front())->last_index + 1] {
      const std::optional<std::uint32_t> leader = members_.leader();
      if (!leader) return false;
      members_.at(*leader).node().admin_handlers().saved_snapshot();
      return has_saving_batch(*leader, first);
    };
    await("the hosted objects are not saved", [&] { return linked_.below(200) == 0 && has_saved(); });

    const auto has_snapshot = [&, after = members_.status(running().front())->last_index](std::uint32_t member) {
      if (must(load_hard_state(members_.at(member).disk(), "/node")).snapshot_index > after) return true;
      members_.at(member).node().admin_handlers().saved_snapshot();
      return false;
    };
    await("a member takes no snapshot",
          [&] { return linked_.below(200) == 0 && std::ranges::all_of(running(), has_snapshot); });
  }

  void check_replies() {
    for (const std::uint64_t digest : std::exchange(acknowledged_, {})) {
      told_.insert(digest);
      for (auto step = steps_.find(digest); step != steps_.end(); step = steps_.find(step->second.previous)) {
        const auto [known, is_new] = seen_.try_emplace({step->second.office, step->second.length}, step->first);
        if (known->second != step->first)
          members_.oracle().report_violation(
              invariant::results_are_final,
              fmt::format("the result of seq {} has changed, and no confirmed break names it", step->second.seq));
        if (!is_new) break;
      }
    }
  }

  LinkedGroups& linked_;
  SimulatedMembers& members_;
  std::set<std::uint64_t>& acknowledged_;
  FaultInjector injector_;
  Totals& totals_;
  std::uint64_t faulty_seq_ = UINT64_MAX;  // 0 selects the next request.
  std::uint64_t values_ = 1;               // The number of results that it can have.
  std::uint64_t newest_seq_ = 0;
  std::optional<std::uint32_t> victim_;  // The member on which a bit flips.
  std::uint64_t flipped_ = 0;            // The digest with that bit.
  std::uint64_t choice_ = 0;             // The value of --from.
  bool is_replaying_offline_ = false;
  std::map<std::uint64_t, HistoryStep> steps_;  // By digest.
  // The digests that the replies imply, by office and length.
  std::map<std::pair<std::uint64_t, std::uint64_t>, std::uint64_t> seen_;
  std::set<std::uint64_t> told_;  // The digests of the replies themselves.
  // For each confirmed break, the seq before it and its last seq.
  std::vector<std::pair<std::uint64_t, std::uint64_t>> breaks_;
};

}  // namespace lockstep::linked_groups
