// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Predicts what the jobs of tests/programs/fault_matrix do: their replies, the totals of the workers, the stuck
/// handlers, the lost messages and the number of skips. It covers one faulty job among any number of harmless ones.

#include <fmt/format.h>

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "tests/programs/fault_matrix/worker.hpp"

namespace fault_matrix {

struct Job {
  lockstep::Principal client = lockstep::anonymous;
  Kind kind = Kind::Request;
  Fault fault = Fault::None;
  std::int64_t amount = 1;
  bool is_delayed = false;
  std::uint64_t key = 1;
};

/// The fields of Totals.
struct Sums {
  std::int64_t begun = 0;
  std::int64_t worked = 0;
  std::int64_t failed = 0;
  std::int64_t hosted = 0;
  std::int64_t upgrades = 0;

  [[nodiscard]] std::string text() const {
    return fmt::format("begun {}, worked {}, failed {}, hosted {}, upgrades {}", begun, worked, failed, hosted,
                       upgrades);
  }
};

class Model {
 public:
  /// Returns the replies to the jobs of one batch. A skip covers that batch from its start, and its ban follows.
  std::vector<std::string> submit_all(const std::vector<Job>& jobs) {
    for (const Job& job : jobs)
      if (is_crash(job.fault)) skip(job);

    std::vector<std::string> replies;
    for (const Job& job : jobs) replies.push_back(submit(job));

    for (auto& [client, rejection] : rejections_) rejection = "quarantined";
    return replies;
  }

  void end_bans() {
    rejections_.clear();
    are_calls_banned_ = false;
  }

  void upgrade() {
    for (auto& [key, worker] : workers_) {
      worker.has_failed_upgrade = worker.upgrade_fault != Fault::None;
      if (worker.has_failed_upgrade)
        problems_.insert("stuck upgraded " + trap_of(worker.upgrade_fault));
      else
        ++worker.sums.upgrades;
    }
  }

  /// Returns the reply to a Read.
  std::string read(std::uint64_t key, Fault fault = Fault::None) {
    return fault == Fault::None ? workers_[key].sums.text() : "trapped " + trap_of(fault);
  }
  /// Returns the stuck handlers and the lost messages.
  [[nodiscard]] const std::multiset<std::string>& problems() const { return problems_; }
  [[nodiscard]] std::size_t skips() const { return skips_; }

  static bool is_crash(Fault fault) { return fault > Fault::Abort; }

 private:
  struct WorkerState {
    Sums sums;
    std::map<lockstep::Principal, std::int64_t> done;
    Fault upgrade_fault = Fault::None;
    bool has_failed_upgrade = false;
  };

  static std::string trap_of(Fault fault) {
    if (is_crash(fault)) return "skipped";
    return fault == Fault::Trap ? "exception" : "aborted";
  }

  void skip(const Job& job) {
    ++skips_;
    const bool has_client = !job.is_delayed && job.kind != Kind::Timer && job.kind != Kind::Upgraded;
    if (has_client)
      rejections_[job.client] = "trapped skipped";
    else if (job.kind == Kind::Call)
      are_calls_banned_ = true;
  }

  std::string submit(const Job& job) {
    if (rejections_.contains(job.client)) return rejections_.at(job.client);
    if (workers_[job.key].has_failed_upgrade) return "trapped upgrade_failed";

    const std::string reply = begin(job);
    return job.is_delayed ? "scheduled" : reply;
  }

  std::string begin(const Job& job) {
    WorkerState& worker = workers_[job.key];
    WorkerState& peer = workers_[job.key + peer_offset];
    const bool is_faulty = job.fault != Fault::None;
    const std::string trap = trap_of(job.fault);

    const bool is_atomic = job.kind == Kind::Request || job.kind == Kind::Transaction || job.kind == Kind::HostedChange;
    if (is_faulty && is_atomic) {
      if (job.is_delayed) problems_.insert("stuck on " + trap);
      return "trapped " + trap;
    }

    worker.sums.begun += job.amount;
    switch (job.kind) {
      case Kind::Transaction:
        peer.sums.worked += job.amount;
        break;
      case Kind::Call:
        if (is_faulty || are_calls_banned_) {
          worker.sums.failed += job.amount;
          return "failed " + (are_calls_banned_ ? "skipped" : trap);
        }
        peer.sums.worked += job.amount;
        break;
      case Kind::Outcome:
        peer.sums.worked += job.amount;
        if (!is_faulty) break;
        problems_.insert("stuck answered " + trap);
        return "pending " + trap;
      case Kind::Send:
        if (is_faulty) {
          problems_.insert("lost fault_matrix.Work " + trap);
          return "incomplete " + trap;
        }
        peer.sums.worked += job.amount;
        return finish(peer, job);
      case Kind::Timer:
        if (is_faulty)
          problems_.insert("stuck on " + trap);
        else
          worker.sums.worked += job.amount;
        return "scheduled";
      case Kind::Upgraded:
        if (is_faulty) worker.upgrade_fault = job.fault;
        break;
      case Kind::HostedChange:
        worker.sums.hosted += job.amount;
        break;
      case Kind::Request:
      case Kind::Query:
        break;
    }
    return finish(worker, job);
  }

  static std::string finish(WorkerState& worker, const Job& job) {
    std::int64_t& total = worker.done[job.is_delayed ? lockstep::anonymous : job.client];
    total += job.amount;
    return fmt::format("done {}", total);
  }

  std::map<std::uint64_t, WorkerState> workers_;
  std::map<lockstep::Principal, std::string> rejections_;  // The reply to each job of a rejected client.
  std::multiset<std::string> problems_;
  bool are_calls_banned_ = false;
  std::size_t skips_ = 0;
};

}  // namespace fault_matrix
