// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor that fails in a chosen way, in a chosen kind of handler.

#include <dlfcn.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include <lockstep/actor.hpp>
#include <lockstep/detail/assert.hpp>

#include <cassert>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <exception>
#include <new>
#include <stdexcept>
#include <string_view>
#include <vector>

#include "poison_generated.h"

namespace poison {

// These variables are volatile so that the compiler keeps the faults.
inline volatile bool forever = true;
inline volatile int zero = 0;
inline int* volatile nowhere = nullptr;
inline volatile std::uintptr_t unmapped = 0x4000'0000;
inline void* volatile block = nullptr;
inline volatile std::size_t too_many_bytes = std::size_t{1} << 60;

/// Allocates a block that is too large for the per-thread cache, so that malloc() takes a lock.
inline void churn() {
  block = std::malloc(5000);
  std::free(block);
}

inline void burn_cpu(std::chrono::nanoseconds duration) {
  const auto used = [] {
    timespec now{};
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return std::chrono::seconds(now.tv_sec) + std::chrono::nanoseconds(now.tv_nsec);
  };
  for (const auto end = used() + duration; used() < end;) {
  }
}

[[gnu::noinline]] inline void recurse(bool allocates) {
  if (allocates) churn();
  if (forever) recurse(allocates);
  zero = 0;
}

inline void fail_to_allocate() {
  block = ::operator new(too_many_bytes);
}

inline void throw_bad_alloc() {
  if (forever) throw std::bad_alloc();
}

inline void throw_error() {
  if (forever) throw std::runtime_error("\x1b[31mred");
}

[[gnu::noinline]] inline void call_without_exceptions(void (*function)()) noexcept {
  function();
}

/// Leaves no sign of the failure in errno or in the current exception.
inline void hide_failed_allocation() {
  try {
    fail_to_allocate();
  } catch (const std::bad_alloc&) {
    errno = 0;
  }
}

/// Grows the arena by 8 MiB while the process may map only `spare_mib` more.
inline void grow_without_address_space(rlim_t spare_mib) {
  std::FILE* const statistics = std::fopen("/proc/self/statm", "r");
  unsigned long pages = 0;
  if (std::fscanf(statistics, "%lu", &pages) != 1) return;

  const rlim_t bytes = pages * static_cast<rlim_t>(getpagesize()) + (spare_mib << 20U);
  const rlimit limit{bytes, bytes};
  setrlimit(RLIMIT_AS, &limit);

  lockstep::Vector<std::uint8_t> grown;
  grown.resize(8U << 20U);
}

/// Calls a function of the shared library that POISON_LIBRARY names.
inline void call_library(const char* function) {
  void* const library = dlopen(std::getenv("POISON_LIBRARY"), RTLD_NOW);
  reinterpret_cast<void (*)()>(dlsym(library, function))();
}

/// Returns the wait status of a child process that calls `function`.
inline int status_of_child(void (*function)()) {
  const pid_t child = fork();
  if (child == 0) function();

  int status = 0;
  waitpid(child, &status, 0);
  return status;
}

inline void end_children() {
  const int aborted = status_of_child([] { std::abort(); });
  const int exited = status_of_child([] { std::quick_exit(7); });
  if (WTERMSIG(aborted) != SIGABRT || WEXITSTATUS(exited) != 7) throw std::logic_error("a child has a wrong status");
}

/// Tries to end the program for a reason that another host may not have.
inline void suffer_host_fault(std::string_view how) {
  if (how.starts_with("failed_malloc")) block = std::malloc(too_many_bytes);
  if (how == "failed_malloc_then_abort") std::abort();
  if (how == "new_in_noexcept") call_without_exceptions(fail_to_allocate);
  if (how == "bad_alloc_in_noexcept") call_without_exceptions(throw_bad_alloc);
  if (how.starts_with("hidden_new")) hide_failed_allocation();
  if (how == "hidden_new_then_abort") std::abort();
  if (how == "hidden_new_then_exit") std::exit(0);
  if (how == "hidden_new_then_assert") assert(!forever);
  if (how == "no_address_space") grow_without_address_space(4);
  if (how == "no_address_space_for_commit") grow_without_address_space(14);
  if (how == "lockstep_assert") LOCKSTEP_ASSERT(!forever, "the test must fail");
  if (how == "raise_abort") std::raise(SIGABRT);
  if (how == "abort_in_signal_handler") {
    std::signal(SIGVTALRM, [](int) { std::abort(); });
    std::raise(SIGVTALRM);
  }
  if (how == "abort_in_allocator") call_library("report_corrupt_heap");
}

__attribute__((noinline, no_sanitize("undefined"))) inline void misbehave(std::string_view how) {
  if (std::getenv("POISON_FIXED") != nullptr) return;
  if (how == "null") *nowhere = 1;
  if (how == "assert") assert(!forever);
  if (how == "wild") *reinterpret_cast<int*>(unmapped) = 1;
  if (how == "jump") reinterpret_cast<void (*)()>(unmapped)();
  if (how == "arithmetic") std::raise(SIGFPE);
  if (how == "abort" && std::getenv("POISON_ABORT_CRASHES") != nullptr) std::raise(SIGABRT);
  if (how == "abort") std::abort();
  if (how == "terminate") call_without_exceptions(throw_error);
  if (how == "exit") std::exit(0);
  if (how == "quick_exit") std::quick_exit(0);
  if (how.starts_with("library_")) call_library(how.data());
  if (how == "end_children") end_children();
  suffer_host_fault(how);
  if (how.starts_with("recurse")) recurse(how == "recurse_in_malloc");
  if (how == "double_free") {
    churn();
    std::free(block);
  }
  if (how == "leak") {
    std::vector<char> leaked(100 << 20, 1);
    block = leaked.data();
    std::raise(SIGSEGV);
  }
  if (how.ends_with("_after_allocating")) {
    std::vector<char> leaked(1 << 20, 1);
    block = leaked.data();
    if (how == "abort_after_allocating") std::abort();
    *nowhere = 1;
  }
  if (how == "null_in_catch") try {
      throw std::exception();
    } catch (const std::exception&) {
      *nowhere = 1;
    }
  if (how == "expect_no_exception") assert(std::current_exception() == nullptr);
  for (int mib = 0; how == "new" && mib < 2000; ++mib) block = new std::vector<char>(1 << 20, 1);
  for (int mib = 0; how == "malloc" && mib < 2000; ++mib) *static_cast<volatile char*>(std::malloc(1 << 20)) = 1;
  if (how == "work") burn_cpu(std::chrono::milliseconds(900));
  if (how == "nap") sleep(2);
  if (how == "sleep") std::fputs("the handler sleeps\n", stderr);
  while (how == "sleep" && forever) sleep(100);
  while (how == "loop_in_malloc" && forever) churn();
  while (how == "loop" && forever) {
  }
}

struct Faulty {
  static constexpr auto name = "faulty";
  using Accepts = lockstep::Accepts<Fault, Probe>;
  using Receives = lockstep::Receives<Strike, Work, Beat>;
  using Sends = lockstep::Sends<Strike>;
  using Calls = lockstep::Calls<lockstep::Call<Work, Sum>>;
  static constexpr std::uint64_t unstartable_key = 13;

  std::int64_t beats = 0;
  std::int64_t skipped_calls = 0;

  void start(lockstep::Context& cx) {
    if (cx.self().key == unstartable_key) misbehave("wild");
  }

  void on(const Fault& fault, lockstep::Context& cx) {
    const std::string_view where = fault.where()->string_view();
    const std::string_view how = fault.how()->string_view();
    const auto other = lockstep::ref<Faulty>(2);
    if (where == "request") misbehave(how);
    if (where == "message") cx.send<Strike>(other, how);
    if (where == "start") cx.send<Strike>(lockstep::ref<Faulty>(unstartable_key), "none");
    if (where == "timer") cx.after<Strike>(std::chrono::milliseconds(20), how);
    if (where == "call" || where == "answered" || where == "failed") cx.call<Work>(other, where, how);
    if (where == "calling_beat") cx.every<Beat>(std::chrono::milliseconds(20), "call");
    if (where == "sending_beat") cx.every<Beat>(std::chrono::milliseconds(20), "send");
    if (where == "beat") cx.every<Beat>(std::chrono::milliseconds(20), how);
    cx.reply<Sum>(0);
  }
  void on(const Strike& strike, lockstep::Context&) { misbehave(strike.how()->string_view()); }
  void on(const Beat& beat, lockstep::Context& cx) {
    if (beat.how()->string_view() == "call") return cx.call<Work>(lockstep::ref<Faulty>(cx.self().key), "call", "wild");
    if (beat.how()->string_view() == "send") return cx.send<Strike>(lockstep::ref<Faulty>(2), "wild");
    if (++beats == 4) misbehave(beat.how()->string_view());
  }

  void on(const Work& work, lockstep::Context& cx) {
    if (work.where()->string_view() == "call") misbehave(work.how()->string_view());
    if (work.where()->string_view() == "failed") throw std::exception();
    cx.answer<Sum>(0);
  }
  void answered(const Work& work, const Sum&, lockstep::Context&) { misbehave(work.how()->string_view()); }
  void failed(const Work& work, lockstep::TrapKind kind, lockstep::Context&) {
    if (kind != lockstep::TrapKind::skipped && kind != lockstep::TrapKind::abandoned)
      return misbehave(work.how()->string_view());
    ++skipped_calls;
  }

  void on(const Probe& probe, lockstep::Query& query) const {
    lockstep::Vector<std::int64_t> temporary;
    temporary.resize(10'000);
    misbehave(probe.how()->string_view());
    query.reply<Counts>(beats, skipped_calls);
  }
};

}  // namespace poison
