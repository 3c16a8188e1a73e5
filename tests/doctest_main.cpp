// SPDX-License-Identifier: Apache-2.0
// doctest's main(), except that a run fails if its filters match no test case.
#define DOCTEST_CONFIG_IMPLEMENT
#include <doctest/doctest.h>

#include <cstdio>

namespace {

bool nothing_matched = false;

struct MatchListener final : doctest::IReporter {
  explicit MatchListener(const doctest::ContextOptions&) {}
  void test_run_end(const doctest::TestRunStats& run) override {
    nothing_matched = run.numTestCasesPassingFilters == 0;
  }

  void report_query(const doctest::QueryData&) override {}
  void test_run_start() override {}
  void test_case_start(const doctest::TestCaseData&) override {}
  void test_case_reenter(const doctest::TestCaseData&) override {}
  void test_case_end(const doctest::CurrentTestCaseStats&) override {}
  void test_case_exception(const doctest::TestCaseException&) override {}
  void test_case_skipped(const doctest::TestCaseData&) override {}
  void subcase_start(const doctest::SubcaseSignature&) override {}
  void subcase_end() override {}
  void log_assert(const doctest::AssertData&) override {}
  void log_message(const doctest::MessageData&) override {}
};

}  // namespace

int main(int argc, char** argv) {
  doctest::registerReporter<MatchListener>("matches", 1, /*isReporter=*/false);
  const int status = doctest::Context(argc, argv).run();
  if (!nothing_matched) return status;
  std::fputs("error: no test case matches the filters\n", stderr);
  return 1;
}
