// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor that runs jobs. A job names a kind of invocation, and the fault that this invocation has. Each handler adds
/// the job's amount to a total before the fault, so the totals show which handlers have committed.

#include <lockstep/actor.hpp>

#include <chrono>
#include <concepts>
#include <cstdint>
#include <cstdlib>
#include <stdexcept>

#include "fault_matrix_generated.h"

namespace fault_matrix {

/// The worker with key K passes its jobs to the one with key K + peer_offset.
inline constexpr std::uint64_t peer_offset = 1000;

/// Returns false during the trial of an upgrade, which a fault would cancel. Each program defines this function.
bool are_faults_enabled();
/// Crashes the process. Each program defines this function.
void crash(Fault fault);

inline void misbehave(Fault fault) {
  if (fault == Fault::None || !are_faults_enabled()) return;
  if (fault == Fault::Trap) throw std::runtime_error("the job has a fault");
  if (fault == Fault::Abort) std::abort();
  crash(fault);
}

struct Addition {
  std::int64_t amount = 0;
  Fault fault = Fault::None;
};

struct HostedSum {
  using Saved = std::int64_t;
  using Changes = lockstep::Changes<Addition>;

  std::int64_t sum = 0;

  explicit HostedSum(const Saved& saved) : sum(saved) {}
  void save(Saved& saved) const { saved = sum; }
  std::int64_t apply(const Addition& addition) {
    sum += addition.amount;
    misbehave(addition.fault);
    return sum;
  }
};

/// Kind::Transaction needs lockstep::Transaction as `JobContext`, which limits a node to one executor.
template <class JobContext>
struct Worker {
  static constexpr auto name = "worker";
  using Accepts = lockstep::Accepts<lockstep::ForUsers<Submit, Read>>;
  using Receives = lockstep::Receives<Begin, Work>;
  using Sends = lockstep::Sends<Work>;
  using Calls = lockstep::Calls<lockstep::Call<Work, Done>>;

  std::int64_t begun = 0;
  std::int64_t worked = 0;
  std::int64_t failed_calls = 0;
  std::int64_t upgrades = 0;
  lockstep::Hosted<HostedSum> hosted;
  lockstep::Map<lockstep::Principal, std::int64_t> done;
  Fault upgrade_fault = Fault::None;

  void on(const Submit& job, JobContext& cx) {
    if (!job.is_delayed()) return begin(job, cx);
    schedule<Begin>(job, cx);
  }
  void on(const Begin& job, JobContext& cx) { begin(job, cx); }

  void on(const Work& job, lockstep::Context& cx) {
    worked += job.amount();
    if (job.kind() != Kind::Outcome) misbehave(job.fault());

    if (job.kind() == Kind::Send) return finish(job.amount(), cx);
    cx.answer<Done>(0);
  }

  void answered(const Work& job, const Done&, lockstep::Context& cx) {
    finish(job.amount(), cx);
    misbehave(job.fault());
  }
  void failed(const Work& job, lockstep::TrapKind trap, lockstep::Context& cx) {
    failed_calls += job.amount();
    cx.reply<Failed>(lockstep::trap_name(trap));
  }

  void upgraded(lockstep::From<1>, lockstep::Context&) {
    ++upgrades;
    misbehave(upgrade_fault);
  }

  void on(const Read& read, lockstep::Query& query) const {
    misbehave(read.fault());
    query.reply<Totals>(begun, worked, failed_calls, hosted->sum, upgrades);
  }

 private:
  void begin(const auto& job, JobContext& cx) {
    const auto peer = lockstep::ref<Worker>(cx.self().key + peer_offset);
    begun += job.amount();

    switch (job.kind()) {
      case Kind::Call:
      case Kind::Outcome:
        return cx.template call<Work>(peer, job.kind(), job.fault(), job.amount());
      case Kind::Send:
        return cx.template send<Work>(peer, job.kind(), job.fault(), job.amount());
      case Kind::Timer:
        return schedule<Work>(job, cx);
      case Kind::Transaction:
        if constexpr (std::same_as<JobContext, lockstep::Transaction>)
          cx.template invoke<Work>(peer, job.kind(), job.fault(), job.amount());
        break;
      case Kind::HostedChange:
        hosted.apply(cx, Addition{job.amount(), job.fault()});
        break;
      case Kind::Upgraded:
        if (job.fault() != Fault::None) upgrade_fault = job.fault();
        break;
      case Kind::Request:
      case Kind::Query:
        misbehave(job.fault());
    }

    finish(job.amount(), cx);
  }

  template <class M>
  void schedule(const auto& job, lockstep::Context& cx) {
    cx.after<M>(std::chrono::milliseconds(20), job.kind(), job.fault(), job.amount());
    cx.reply<Scheduled>();
  }

  void finish(std::int64_t amount, lockstep::Context& cx) {
    std::int64_t& total = done[cx.principal()];
    total += amount;
    cx.reply<Done>(total);
  }
};

}  // namespace fault_matrix
