// SPDX-License-Identifier: Apache-2.0
// doctest's main(), except that a run fails if its filters match no test case. It also prints
// "SKIPPED CASE: REASON" once for each case that calls report_skip().
#define DOCTEST_CONFIG_IMPLEMENT
#include <doctest/doctest.h>

#include <cstdio>
#include <string_view>

namespace {

bool nothing_matched = false;

struct RunListener final : doctest::IReporter {
  explicit RunListener(const doctest::ContextOptions&) {}
  void test_run_end(const doctest::TestRunStats& run) override {
    nothing_matched = run.numTestCasesPassingFilters == 0;
  }
  void test_case_start(const doctest::TestCaseData& test) override { unreported_case = test.m_name; }
  void log_message(const doctest::MessageData& message) override {
    constexpr std::string_view prefix = "skipped: ";
    const char* const text = message.m_string.c_str();
    if (unreported_case == nullptr || !std::string_view(text).starts_with(prefix)) return;
    std::printf("\nSKIPPED %s: %s\n", unreported_case, text + prefix.size());
    unreported_case = nullptr;
  }

  void report_query(const doctest::QueryData&) override {}
  void test_run_start() override {}
  void test_case_reenter(const doctest::TestCaseData&) override {}
  void test_case_end(const doctest::CurrentTestCaseStats&) override {}
  void test_case_exception(const doctest::TestCaseException&) override {}
  void test_case_skipped(const doctest::TestCaseData&) override {}
  void subcase_start(const doctest::SubcaseSignature&) override {}
  void subcase_end() override {}
  void log_assert(const doctest::AssertData&) override {}

  const char* unreported_case = nullptr;
};

}  // namespace

int main(int argc, char** argv) {
  doctest::registerReporter<RunListener>("run", 1, /*isReporter=*/false);
  const int status = doctest::Context(argc, argv).run();
  if (!nothing_matched) return status;
  std::fputs("error: no test case matches the filters\n", stderr);
  return 1;
}
