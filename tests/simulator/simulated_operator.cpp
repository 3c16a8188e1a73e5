// SPDX-License-Identifier: Apache-2.0
#include "tests/simulator/simulated_operator.hpp"

#include <algorithm>

#include "journal/format/hard_state.hpp"

namespace lockstep::testing {

void SimulatedOperator::step() {
  if (random_() % 1000 == 0) start_task();
  if (random_() % 50 == 0) lose_disk(static_cast<std::uint32_t>(random_() % 3));
  continue_shutdowns();
  continue_requests();
}

bool SimulatedOperator::finish() {
  continue_shutdowns();
  continue_requests();
  retire_removed();
  for (std::uint32_t i = 0; i < members_.size(); ++i)
    if (!members_.is_up(i) && !members_.is_retired(i)) members_.start(i);
  return stopping_.empty() && requests_.empty();
}

void SimulatedOperator::retire_removed() {
  for (const std::uint32_t member : removed_) {
    if (members_.is_up(member)) before_stop_(member);
    members_.retire(member);
  }
}

void SimulatedOperator::start_task() {
  const auto member = static_cast<std::uint32_t>(random_() % members_.size());
  if (std::ranges::count(removed_, member) != 0) return;
  switch (random_() % 8) {
    case 0:
      return plan_replacement(member);
    case 1:
      if (requests_.empty()) requests_.push_back({.kind = Kind::transfer, .node = member + 1});
      return;
    case 2:
    case 3:
      members_.trace("node {} receives SIGTERM", member + 1);
      return stopping_.push_back(members_.process_of(member));
    default:
      return back_up(member);
  }
}

void SimulatedOperator::plan_replacement(std::uint32_t member) {
  if (!requests_.empty() || members_.size() == 5) return;
  const std::uint32_t added = members_.join();
  members_.may_end(member);
  requests_ = {{Kind::add, added + 1, SimulatedMembers::address(added)},
               {.kind = Kind::promote, .node = added + 1},
               {.kind = Kind::remove, .node = member + 1}};
}

void SimulatedOperator::back_up(std::uint32_t member) {
  const auto status = members_.is_up(member) ? members_.status(member) : std::nullopt;
  if (!status || status->recovering || status->durable_index != status->last_index || backups_.contains(member)) return;
  backups_.emplace(member, Backup{members_.at(member).disk().copy(), status->last_index});
}

/// Simulates data loss on a stopped member: restores its backup, or erases its disk if it has none. Does nothing unless
/// all other members can detect and repair the loss.
void SimulatedOperator::lose_disk(std::uint32_t member) {
  if (members_.is_up(member) || members_.is_retired(member) || !members_.others_have_all(member)) return;
  const auto backup = backups_.find(member);
  const consensus::Index kept = backup == backups_.end() ? 1 : backup->second.last_index;
  for (std::uint32_t i = 0; i < members_.size(); ++i) {
    if (i == member || members_.is_retired(i)) continue;
    const auto state = load_hard_state(members_.at(i).disk(), "/node");
    if (!state || state->acknowledged[member + 1] <= kept || members_.may_fail(i)) return;
  }
  members_.trace("node {} loses all batches after batch {}", member + 1, kept);
  members_.replace_disk(member, backup == backups_.end() ? MemoryDisk(random_()) : backup->second.disk.copy());
  members_.start(member);
  ++stats_.lost_disks;
}

void SimulatedOperator::continue_shutdowns() {
  std::erase_if(stopping_, [&](const Process& process) {
    if (!members_.is_running(process)) return true;
    if (!members_.poll_shutdown(process.member)) return false;
    before_stop_(process.member);
    members_.stop(process.member);
    ++stats_.shutdowns;
    return true;
  });
}

/// Repeats each membership change until it succeeds. Tries a leadership transfer only once.
void SimulatedOperator::continue_requests() {
  using Outcome = cluster::MembershipReply::Outcome;
  if (requests_.empty()) return;
  if (!asked_ || !members_.is_running(*asked_) || members_.has_failed(asked_->member)) return post_request();
  const cluster::MembershipChanger& changer = *members_.at(asked_->member).node().membership_changer();
  const cluster::MembershipReply reply = *changer.reply(changer.last());
  if (reply.outcome == Outcome::waiting) return;
  asked_.reset();
  const cluster::MembershipRequest& request = requests_.front();
  constexpr std::string_view verbs[] = {"add", "promote", "remove", "transfer"};
  members_.trace("cluster {} {}: {}", verbs[static_cast<std::size_t>(request.kind)], request.node, reply.message);
  if (request.kind != Kind::transfer && reply.outcome != Outcome::done) return;
  if (request.kind != Kind::transfer) ++stats_.changes;
  if (request.kind == Kind::remove) removed_.push_back(static_cast<std::uint32_t>(request.node - 1));
  requests_.pop_front();
}

void SimulatedOperator::post_request() {
  asked_.reset();
  const auto leader = members_.leader();
  if (leader && members_.at(*leader).node().membership_changer()->post(requests_.front()))
    asked_ = members_.process_of(*leader);
}

}  // namespace lockstep::testing
