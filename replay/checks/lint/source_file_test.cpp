// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/lint/source_file.hpp"

#include <doctest/doctest.h>

namespace lockstep::source_file_test {

std::size_t violations(const std::string& body) {
  return lint::SourceFile("void on() {\n" + body + "\n}\nvoid unused() { f(r(), r()); }").check(1, {"r"}).size();
}

TEST_CASE("lint reports two draws whose order the compiler chooses") {
  for (const std::string body : {"f(cx.r(), cx.r());", "cx.reply<M>(g(r()),\n 1'000, h(r()));", "x = r() << 32 | r();",
                                 "if (r() < r()) f();", "auto roll = [&] { g(); return r(); }; f(roll(), roll());"})
    CHECK_MESSAGE(violations(body) == 1, body);
}

TEST_CASE("lint accepts two draws whose order C++ defines") {
  for (const std::string body :
       {"auto a = r(), b = r();", "f(P{r(), r()});", "r(1 + r());", "a[r()] += r();", "f(r() % 2 ? r() : r());",
        "if (r()) cx.reply<M>(r());", "f(r() > 1 && r() > 1);", "out << r() % 6 << r();", "f(r(), \"r()\" /* r() */);",
        "for (int a = r(), b = r();;) {}"})
    CHECK_MESSAGE(violations(body) == 0, body);
}

TEST_CASE("a lint comment accepts one rule on one line of code") {
  const lint::SourceFile file("// lockstep-lint: allow io: first\na();  // lockstep-lint: allow clock: second\nb();");
  CHECK(file.acceptance(2, "io") == "first");
  CHECK(file.acceptance(2, "clock") == "second");
  CHECK(file.acceptance(2, "static").empty());
  CHECK(file.acceptance(3, "clock").empty());
}

}  // namespace lockstep::source_file_test
