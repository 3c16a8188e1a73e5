// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/runner.hpp"

#include <pthread.h>
#include <sched.h>

#include <algorithm>

#include "base/cpu_relax.hpp"
#include "base/futex.hpp"
#include "base/log.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

void pin_this_thread(const std::string& name, int cpu) {
  cpu_set_t set;
  CPU_ZERO(&set);
  CPU_SET(static_cast<unsigned>(cpu), &set);
  if (const int error = pthread_setaffinity_np(pthread_self(), sizeof set, &set); error != 0)
    log(LogLevel::warning, "runner", "{}: cannot pin to cpu {} (errno {}); running unpinned", name, cpu, error);
}

}  // namespace

Runner::Runner(RunnerOptions options, Clock& clock, io::Reactor* reactor, std::vector<Agent*> agents)
    : options_(std::move(options)), clock_(clock), reactor_(reactor), agents_(std::move(agents)) {}

Runner::~Runner() {
  request_stop();
  join();
}

void Runner::start() {
  LOCKSTEP_ASSERT(!thread_.joinable(), "runner must be started only once");
  thread_ = std::thread([this] {
    pthread_setname_np(pthread_self(), options_.name.substr(0, 15).c_str());
    if (options_.cpu >= 0) pin_this_thread(options_.name, options_.cpu);
    loop();
    if (on_stop_) on_stop_();
  });
}

void Runner::request_stop() {
  stop_.store(true, std::memory_order_release);  // Pairs with the acquire load in loop().
  notify();
}

void Runner::join() {
  if (thread_.joinable()) thread_.join();
}

int Runner::poll() {
  const Now now{clock_.real_ns(), clock_.steady_ns()};
  due_ns_.store(now.steady_ns, std::memory_order_relaxed);
  int done = reactor_ != nullptr ? reactor_->run_once() : 0;
  for (Agent* agent : agents_) done += agent->do_work(now);
  return done;
}

int Runner::poll_except(std::string_view stuck) {
  const std::vector<Agent*> all = agents_;
  std::erase_if(agents_, [&](const Agent* agent) { return agent->name() == stuck; });
  const int done = poll();
  agents_ = all;
  return done;
}

void Runner::loop() {
  while (!stop_.load(std::memory_order_acquire)) {  // Pairs with request_stop().
    if (poll() > 0 || spin()) {
      wake_peers();
      continue;
    }
    asleep_.store(1, std::memory_order_release);          // Pairs with the acquire load in wake_peers().
    std::atomic_thread_fence(std::memory_order_seq_cst);  // Pairs with the fences in notify() and wake_peers().
    if (poll() > 0) {
      asleep_.store(0, std::memory_order_relaxed);
      wake_peers();
      continue;
    }
    const std::int64_t now_ns = clock_.steady_ns();
    const std::int64_t deadline_ns = std::max(next_deadline_ns(), now_ns);
    due_ns_.store(deadline_ns, std::memory_order_relaxed);
    if (!stop_.load(std::memory_order_acquire)) sleep(deadline_ns == INT64_MAX ? -1 : deadline_ns - now_ns);
    asleep_.store(0, std::memory_order_relaxed);
  }
}

/// Polls for up to `spin_ns`. Returns true as soon as there was work.
bool Runner::spin() {
  // poll() stores its start time in due_ns_, so this loop need not read the clock itself.
  for (const std::int64_t end_ns = due_ns() + options_.spin_ns; due_ns() < end_ns; cpu_relax())
    if (poll() > 0 || stop_.load(std::memory_order_relaxed)) return true;
  return false;
}

void Runner::sleep(std::int64_t timeout_ns) {
  sleeps_.store(sleeps_.load(std::memory_order_relaxed) + 1, std::memory_order_relaxed);
  if (reactor_ != nullptr)
    reactor_->wait(timeout_ns);
  else
    futex_wait(asleep_, 1, timeout_ns);
}

void Runner::notify() {
  std::atomic_thread_fence(std::memory_order_seq_cst);  // Pairs with the fence in loop().
  if (asleep_.load(std::memory_order_relaxed) == 0) return;
  if (asleep_.exchange(0, std::memory_order_relaxed) == 0) return;  // Another thread is waking the runner.
  if (reactor_ != nullptr)
    reactor_->wake();
  else
    futex_wake(asleep_);
}

void Runner::connect_peers(std::span<const std::unique_ptr<Runner>> runners) {
  for (const auto& runner : runners) {
    runner->peers_.clear();
    for (const auto& peer : runners)
      if (peer != runner) runner->peers_.push_back(peer.get());
  }
}

void Runner::wake_peers() {
  std::atomic_thread_fence(std::memory_order_seq_cst);  // Pairs with the fence in loop().
  for (Runner* peer : peers_)
    if (peer->asleep_.load(std::memory_order_acquire) != 0 && std::ranges::any_of(peer->agents_, &Agent::may_have_work))
      peer->notify();
}

std::int64_t Runner::next_deadline_ns() const {
  std::int64_t earliest_ns = INT64_MAX;
  for (const Agent* agent : agents_) earliest_ns = std::min(earliest_ns, agent->deadline_ns());
  return earliest_ns;
}

}  // namespace lockstep
