// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/call_checker.hpp"

#include <dlfcn.h>
#include <doctest/doctest.h>
#include <sys/resource.h>
#include <sys/single_threaded.h>
#include <unistd.h>

#include <chrono>
#include <cstring>
#include <ctime>
#include <random>
#include <sstream>
#include <thread>

#include "base/testing/skip.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace doctest {

/// Imitates a test framework's failed CHECK, which reads /proc to detect a debugger.
[[gnu::noinline]] bool reads_proc() {
  return access("/proc/self/status", R_OK) == 0;
}

[[gnu::noinline]] void call_back(bool (*callback)()) {
  CHECK(callback());
}

}  // namespace doctest

namespace timed_library {

/// Reads the clock with 2^depth different backtraces.
[[gnu::noinline]] void profile(int depth) {
  if (depth != 0) {
    profile(depth - 1);
    profile(depth - 1);
  }
  CHECK(std::chrono::steady_clock::now().time_since_epoch().count() != 0);
}

[[gnu::noinline]] void read_calendar() {
  CHECK(std::time(nullptr) != 0);
}

[[gnu::noinline]] void call_back(bool (*callback)()) {
  CHECK(callback());
}

}  // namespace timed_library

namespace lockstep::call_checker_test {

using namespace testing;

thread_local void (*action)() = nullptr;

struct Caller {
  static constexpr auto name = "caller";
  using Accepts = lockstep::Accepts<Deposit, GetBalance>;
  static constexpr Exemption exemptions[] = {allow_call("clock_gettime", "timed_library", "only a profile has it")};

  std::uint64_t unused = 0;

  // Without debug information, a backtrace cannot name an inlined function.
  [[gnu::noinline]] void on(const Deposit&, Context&) { action(); }
  void on(const GetBalance&, Query&) const { action(); }
};

/// Runs `code` in a handler and returns the test kit's failures.
std::string failures_of(void (*code)(), const TestKitOptions& options = {}) {
  std::string failures;
  action = code;
  TestKit<Caller> kit(options);
  kit.on_failure([&](const std::string& text) { failures += text; });
  kit.send<Deposit>(ref<Caller>(1), 1U, 1);
  return failures;
}

void require_failure(const char* expected, void (*code)()) {
  const std::string failures = failures_of(code);
  CAPTURE(failures);
  CHECK(failures.contains("forbidden call in caller/1: the handler of lockstep.testing.Deposit at seq 2"));
  CHECK(failures.contains(expected));
  CHECK(failures.contains("Caller::on"));
}

struct TimedAllocation {
  [[gnu::noinline]] static void* operator new(std::size_t bytes) { return std::time(nullptr), ::operator new(bytes); }
  [[gnu::noinline]] static void operator delete(void* block) { ::operator delete(block); }
};

TEST_CASE("checked mode detects calls that are in no list of functions") {
  if (!CallTraps::why_unavailable().empty()) return report_skip(std::string(CallTraps::why_unavailable()));
  if (__libc_single_threaded == 0) report_skip("the check of environ needs a process that never had a second thread");
  if (__libc_single_threaded != 0) require_failure("(environ)", [] { CHECK(std::strlen(*environ) != 0); });
  require_failure("made system call", [] { getpriority(PRIO_PROCESS, 0); });
  require_failure("used a file", [] { CHECK(access("/", F_OK) == 0); });
  require_failure("started a thread", [] { std::thread([] {}).join(); });
  require_failure("or process", [] { CHECK(WEXITSTATUS(std::system("exit 3")) == 3); });
  static const auto vdso_time = reinterpret_cast<std::time_t (*)(std::time_t*)>(dlsym(RTLD_DEFAULT, "time"));
  require_failure("read the clock (time)", [] { CHECK(vdso_time(nullptr) > 0); });
#ifdef __x86_64__
  require_failure("read the clock (rdtsc)", [] { CHECK(__builtin_ia32_rdtsc() != 0); });
#endif
}

TEST_CASE("checked mode allows allocation, exceptions, printing and assertions") {
  static constexpr auto harmless = [] {
    const std::vector<char> large(40U << 20U);
    delete new TimedAllocation;
    CHECK_THROWS(throw std::system_error(ENOENT, std::generic_category()));
    CHECK(write(STDERR_FILENO, "", 0) == 0);
    CHECK((std::ostringstream() << 1.5).str() == "1.5");
    CHECK(doctest::reads_proc());
    const std::time_t epoch = 0;
    std::tm parts{};
    CHECK(gmtime_r(&epoch, &parts)->tm_year == 70);
  };
  CHECK(failures_of(harmless) == "");
  require_failure("read the clock", [] {
    harmless();
    static_cast<void>(std::chrono::steady_clock::now());
  });
}

[[gnu::noinline]] bool reads_steady_clock() {
  return std::chrono::steady_clock::now().time_since_epoch().count() != 0;
}

TEST_CASE("an exemption allows one call of one library, and hides no other") {
  CHECK(failures_of([] { timed_library::profile(8); }) == "");
  require_failure("(time)", timed_library::read_calendar);
  require_failure("(clock_gettime)", [] { timed_library::call_back(reads_steady_clock); });
  require_failure("(clock_gettime)", [] {
    timed_library::profile(8);
    CHECK(reads_steady_clock());
  });
}

/// Calls reads_steady_clock() through `depth` further frames.
template <int depth>
[[gnu::noinline]] bool reads_clock_indirectly() {
  if constexpr (depth == 0) {
    CHECK(reads_steady_clock());
  } else {
    CHECK(reads_clock_indirectly<depth - 1>());
  }
  return true;
}

template <int depth>
void read_clock_with_and_without_exemption() {
  timed_library::profile(8);
  doctest::call_back(reads_clock_indirectly<depth>);
  CHECK(reads_clock_indirectly<depth>());
}

TEST_CASE("in a long log, an allowed call does not hide a forbidden one with the same innermost frames") {
  require_failure("(clock_gettime)", read_clock_with_and_without_exemption<1>);
  CHECK(failures_of(read_clock_with_and_without_exemption<16>).contains("from too many places"));
}

TEST_CASE("a forbidden call fails a query, unless the check is off") {
  const auto draw = [] { std::random_device()(); };
  CHECK(failures_of(draw, {.check_calls = false}) == "");
  TestKit<Caller> kit;
  action = [] {};
  kit.send<Deposit>(ref<Caller>(1), 1U, 1);
  action = draw;
  CHECK_THROWS_WITH(kit.query<GetBalance>(ref<Caller>(1), 1U),
                    doctest::Contains("the query lockstep.testing.GetBalance"));
}

TEST_CASE("test kits on different threads report only their own calls") {
  const std::jthread other([] {
    for (int i = 0; i < 3; ++i) CHECK(failures_of([] { sched_yield(); }) == "");
  });
  require_failure("read the clock", [] { std::time(nullptr); });
}

}  // namespace lockstep::call_checker_test
