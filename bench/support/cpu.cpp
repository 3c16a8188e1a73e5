// SPDX-License-Identifier: Apache-2.0
#include "bench/support/cpu.hpp"

#include <pthread.h>
#include <sched.h>
#include <sys/resource.h>
#include <time.h>

#include <algorithm>
#include <chrono>
#include <vector>

#include "base/cpu.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::bench {

long involuntary_switches() {
  rusage usage{};
  getrusage(RUSAGE_THREAD, &usage);
  return usage.ru_nivcsw;
}

const std::vector<int>& allowed_cpus() {
  static const std::vector<int> cpus = affinity_cpus();
  return cpus;
}

bool pin_to_cpu(int cpu) {
  cpu_set_t set;
  CPU_ZERO(&set);
  CPU_SET(static_cast<std::size_t>(cpu), &set);
  return pthread_setaffinity_np(pthread_self(), sizeof set, &set) == 0;
}

Spinner::Spinner(int cpu)
    : thread_([this, cpu] {
        const sched_param ordinary{};
        pthread_setschedparam(pthread_self(), SCHED_OTHER, &ordinary);
        pin_to_cpu(cpu);
        while (!stop_.load(std::memory_order_relaxed)) cpu_relax();
      }) {}

Spinner::~Spinner() {
  stop_.store(true, std::memory_order_relaxed);
  thread_.join();
}

PairTiming run_pair(const std::function<void()>& first, const std::function<void()>& second) {
  LOCKSTEP_ASSERT(allowed_cpus().size() >= 2, "run_pair requires two CPUs");
  using clock = std::chrono::steady_clock;
  std::atomic<int> ready{0};
  std::atomic<bool> preempted{false};
  clock::time_point started[2];
  clock::time_point ended[2];
  const auto side = [&](std::size_t index, const std::function<void()>& work) {
    pin_to_cpu(allowed_cpus()[index]);
    const long switches_before = involuntary_switches();
    ready.fetch_add(1, std::memory_order_acq_rel);  // Pairs with the other thread's load below.
    while (ready.load(std::memory_order_acquire) != 2) cpu_relax();
    started[index] = clock::now();
    work();
    ended[index] = clock::now();
    if (involuntary_switches() != switches_before)
      preempted.store(true, std::memory_order_relaxed);  // Relaxed, because it is read only after join().
  };
  std::thread other(side, 1, std::cref(second));
  std::thread one(side, 0, std::cref(first));
  one.join();
  other.join();
  const auto elapsed = std::max(ended[0], ended[1]) - std::min(started[0], started[1]);
  return {std::chrono::duration<double>(elapsed).count(), preempted.load(std::memory_order_relaxed)};
}

namespace {

std::int64_t raw_ns() {
  timespec now{};
  clock_gettime(CLOCK_MONOTONIC_RAW, &now);
  return now.tv_sec * 1'000'000'000 + now.tv_nsec;
}

}  // namespace

TickCalibration calibrate_ticks() {
  const std::int64_t start_ns = raw_ns();
  const std::uint64_t start_ticks = ticks();
  std::vector<std::uint64_t> differences;
  while (raw_ns() - start_ns < 100'000'000) {
    const std::uint64_t before = ticks();
    const std::uint64_t after = ticks();
    if (after > before) differences.push_back(after - before);
  }
  const std::uint64_t end_ticks = ticks();
  const std::int64_t end_ns = raw_ns();

  TickCalibration calibration;
  calibration.ticks_per_ns = static_cast<double>(end_ticks - start_ticks) / static_cast<double>(end_ns - start_ns);
  if (differences.empty()) return calibration;
  std::sort(differences.begin(), differences.end());
  calibration.step_ticks = differences.front();
  for (std::size_t i = 1; i < differences.size(); ++i) {
    const std::uint64_t step = differences[i] - differences[i - 1];
    if (step != 0) calibration.step_ticks = std::min(calibration.step_ticks, step);
  }
  calibration.overhead_ns = static_cast<double>(differences[differences.size() / 2]) / calibration.ticks_per_ns;
  return calibration;
}

}  // namespace lockstep::bench
