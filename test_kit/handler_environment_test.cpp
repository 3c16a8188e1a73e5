// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <langinfo.h>

#include <cerrno>
#include <cfenv>
#include <clocale>
#include <cstdlib>
#include <ctime>
#include <locale>
#include <sstream>
#include <string>

#include "journal/testing/scratch_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::handler_environment_test {

using namespace testing;

/// Returns the names of the thread and process settings that differ from their defaults.
std::string inherited_state() {
  std::string found;
  if (errno != 0) found += " errno";
  if (std::fetestexcept(FE_ALL_EXCEPT) != 0) found += " flags";
  const volatile double one = 1, tiny = 0x1p-1060;
  const volatile long double long_one = 1;
  if (std::fegetround() != FE_TONEAREST || one + 0x1p-60 != 1) found += " rounding";
  if (tiny * one == 0) found += " denormals";
  if (long_one + 0x1p-60L == 1) found += " precision";
  if (std::string(nl_langinfo(CODESET)) == "UTF-8") found += " C-locale";
  if ((std::ostringstream() << 1000).str() != "1000") found += " C++-locale";
  const std::time_t epoch = 0;
  if (std::tm parts{}; localtime_r(&epoch, &parts)->tm_hour != 0) found += " time-zone";
  return found;
}

void disturb_thread() {
  std::fesetround(FE_UPWARD);
  std::feraiseexcept(FE_ALL_EXCEPT);
#if defined(__x86_64__)
  constexpr std::uint32_t flush_denormals = 0x8040;
  constexpr std::uint16_t single_precision = 0x087F;
  __builtin_ia32_ldmxcsr(__builtin_ia32_stmxcsr() | flush_denormals);
  asm volatile("fldcw %0" : : "m"(single_precision));
#elif defined(__aarch64__)
  constexpr std::uint64_t round_up_and_flush_denormals = 0x1400000;
  asm volatile("msr fpcr, %0" : : "r"(round_up_and_flush_denormals));
#endif
  errno = EAGAIN;
}

void disturb_locales() {
  struct Grouping : std::numpunct<char> {
    std::string do_grouping() const override { return "\3"; }
  };
  std::locale::global(std::locale(std::locale::classic(), new Grouping));
  std::setlocale(LC_ALL, "C.UTF-8");
  ::uselocale(LC_GLOBAL_LOCALE);
}

/// Each function records the state that it inherits, and disturbs the thread for the next function.
struct Observer {
  static constexpr auto name = "observer";
  using Accepts = lockstep::Accepts<Pass, GetBalance>;

  String seen = String(inherited_state());

  void observe() {
    const std::string found = inherited_state();
    seen = String(std::string(seen.view()) + found);
    disturb_thread();
  }
  void on(const Pass&, Context&) { observe(); }
  void on(const GetBalance&, Query& query) const {
    const std::size_t found = inherited_state().size();
    query.reply<Balance>(found, 0);
    disturb_thread();
  }
};

struct Starter {
  static constexpr auto name = "starter";
  using Accepts = lockstep::Accepts<Pass>;

  Observer observer;

  void start(Context&) { observer.observe(); }
  void on(const Pass&, Context&) { observer.observe(); }
};

struct Migrated {
  static constexpr auto name = "observer";
  using Accepts = lockstep::Accepts<Pass, GetBalance>;

  String seen;
  String seen_by_hook;

  void migrate(From<1>, StateView) { seen_by_hook = String("ran" + inherited_state()); }
  void on(const Pass&, Context&) {}
  void on(const GetBalance&, Query&) const {}
};

struct Disturbed {
  Disturbed() {
    ::setenv("TZ", "JST-9", 1);
    ::tzset();
  }
  ~Disturbed() {
    std::fesetenv(FE_DFL_ENV);
    std::locale::global(std::locale::classic());
  }
  static void disturb() {
    disturb_locales();
    disturb_thread();
  }
};

TEST_CASE_FIXTURE(Disturbed, "the test of the handler environment observes each disturbance") {
  disturb();
  CHECK(inherited_state().starts_with(" errno flags rounding denormals"));
  CHECK(inherited_state().ends_with(" C-locale C++-locale time-zone"));
}

TEST_CASE_FIXTURE(Disturbed,
                  "handlers, start() and queries inherit nothing from the process or from earlier handlers") {
  TestKit<Observer, Starter> kit({.check_calls = false});
  const auto observer = ref<Observer>(1);
  disturb();
  kit.together([&] {
    for (int i = 0; i < 2; ++i) {
      kit.send<Pass>(observer, 0U, 0U, 0U);
      kit.send<Pass>(ref<Starter>(1), 0U, 0U, 0U);
    }
  });
  for (int i = 0; i < 4; ++i) kit.expect_no_reply();
  CHECK(kit.state(observer)["seen"].as<std::string_view>() == "");
  CHECK(kit.state(ref<Starter>(1))["observer"]["seen"].as<std::string_view>() == "");
  disturb();
  kit.query<GetBalance>(observer, 0U);
  kit.expect<Balance>([](const Balance& found) { CHECK(found.account() == 0); });
}

TEST_CASE_FIXTURE(Disturbed, "a migration hook inherits nothing from the process") {
  const ScratchDirectory directory;
  TestKit<Observer> old({.check_calls = false});
  old.send<Pass>(ref<Observer>(1), 0U, 0U, 0U);
  const std::string snapshot = old.save_snapshot(directory.path());
  disturb();
  const TestKit<Migrated> kit({.release = 2, .snapshot = snapshot});
  CHECK(kit.state(ref<Migrated>(1))["seen_by_hook"].as<std::string_view>() == "ran");
}

}  // namespace lockstep::handler_environment_test
