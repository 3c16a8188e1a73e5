// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <ctime>
#include <stdexcept>
#include <string>
#include <string_view>

#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::hosted_checker_test {

using namespace testing;

enum class Mistake : std::uint8_t {
  none,
  save_throws,
  constructor_throws,
  save_reads_clock,
  constructor_reads_clock,
  views_change,
  views_saved_form,
  counts_saved_reads,
  counts_unsaved_reads,
  counts_globally,
  forgets_length,
};
Mistake mistake = Mistake::none;
std::uint64_t applied_changes = 0;

constexpr std::string_view long_title = "a title that is too long for the inside of a string";

struct Poster {
  struct Saved {
    String title;
    std::uint64_t length = 0;
    std::uint64_t reads = 0;
  };
  using Changes = lockstep::Changes<Do>;

  explicit Poster(const Saved& saved)
      : copy(saved.title.view()), title(copy), length(saved.length), reads(saved.reads) {
    if (mistake == Mistake::views_saved_form) title = saved.title.view();
    if (title.empty()) return;
    if (mistake == Mistake::constructor_throws) throw std::runtime_error("cannot load");
    if (mistake == Mistake::constructor_reads_clock && std::time(nullptr) == 0) length = 0;
  }
  void save(Saved& saved) const {
    if (mistake == Mistake::save_throws) throw std::runtime_error("cannot store");
    if (mistake == Mistake::save_reads_clock && std::time(nullptr) == 0) return;
    saved.title = title;
    if (mistake != Mistake::forgets_length) saved.length = length;
    if (mistake != Mistake::counts_unsaved_reads) saved.reads = reads;
  }
  void apply(const Do& change) {
    copy = change.text()->str();
    title = mistake == Mistake::views_change ? change.text()->string_view() : std::string_view(copy);
    length = title.size();
    ++applied_changes;
  }
  [[nodiscard]] std::uint64_t checksum() const {
    return mistake == Mistake::counts_globally ? applied_changes : length;
  }
  [[nodiscard]] std::uint64_t read() const {
    return mistake == Mistake::counts_saved_reads || mistake == Mistake::counts_unsaved_reads ? ++reads : reads;
  }

  std::string copy;
  std::string_view title;
  std::uint64_t length;
  mutable std::uint64_t reads;
};

struct Wall {
  static constexpr auto name = "wall";
  using Accepts = lockstep::Accepts<Do, Alarm, GetBalance>;

  Hosted<Poster> poster;
  std::uint64_t last_read = 0;

  void on(const Do& change, Context& cx) {
    poster.apply(cx, change);
    if (change.op() != 0) cx.refuse<Rejected>(0U, 0);
  }
  void on(const Alarm&, Context&) { last_read = poster->read(); }
  void on(const GetBalance&, Query& query) const { query.reply<Balance>(poster->read(), 0); }
  void invariants(Invariants& check) const { check("the length is right", poster->length == poster->title.size()); }
};

using Kit = TestKit<Wall>;

/// Sets a title, runs `steps`, and returns the failures of the test kit.
std::string failures_with(Mistake chosen, void (*steps)(Kit&) = nullptr, const TestKitOptions& options = {}) {
  mistake = chosen;
  std::string failures;
  {
    Kit kit(options);
    kit.on_failure([&](const std::string& text) { failures += text; });
    kit.send<Do>(ref<Wall>(1), 0U, 0U, 0U, long_title);
    if (steps != nullptr) steps(kit);
  }
  mistake = Mistake::none;
  return failures;
}

void require_finding(std::string_view expected, Mistake chosen, void (*steps)(Kit&) = nullptr) {
  const std::string failures = failures_with(chosen, steps);
  CAPTURE(expected);
  CAPTURE(failures);
  CHECK(failures.contains(expected));
  CHECK(failures_with(Mistake::none, steps) == "");
}

void read_twice(Kit& kit) {
  kit.send<Alarm>(ref<Wall>(1), 0U);
  kit.send<Alarm>(ref<Wall>(1), 0U);
}

TEST_CASE("a test reads the current hosted object and its saved form") {
  Kit kit;
  kit.send<Do>(ref<Wall>(1), 0U, 0U, 0U, "one");
  kit.send<Do>(ref<Wall>(2), 0U, 0U, 0U, "two");
  kit.send<Do>(ref<Wall>(1), 1U, 0U, 0U, "refused");
  const Digest hash = kit.hash();
  const StateView one = kit.state(ref<Wall>(1));
  CHECK(kit.state(ref<Wall>(2))["poster.title"].as<std::string_view>() == "two");
  CHECK(one["poster.title"].as<std::string_view>() == "one");
  CHECK(kit.read(ref<Wall>(1), [](const Wall& wall) { return wall.poster->copy; }) == "one");
  CHECK_THROWS_AS(kit.read(ref<Wall>(3), [](const Wall&) {}), TestFailure);
  CHECK(kit.hash() == hash);
}

TEST_CASE("one change is enough to test save() and the constructor") {
  require_finding("wall/1 cannot be saved after seq 2", Mistake::save_throws);
  require_finding("cannot load", Mistake::constructor_throws);
  require_finding("in a save or rebuild after seq 2, read the clock", Mistake::save_reads_clock);
  require_finding("in a save or rebuild after seq 2, read the clock", Mistake::constructor_reads_clock);
  CHECK(failures_with(Mistake::save_throws, nullptr, {.check_hosted = false}) == "");
}

TEST_CASE("the check at the end of a test reports a forbidden call") {
  const auto spoil_last_check = [](Kit& kit) {
    kit.query<GetBalance>(ref<Wall>(1), 0U);
    mistake = Mistake::save_reads_clock;
  };
  CHECK(failures_with(Mistake::none, spoil_last_check).contains("read the clock"));
}

TEST_CASE("a real save is checked for forbidden calls and against the invariants") {
  const auto save = [](Kit& kit) { kit.save_objects(); };
  CHECK(failures_with(Mistake::save_reads_clock, save, {.check_hosted = false}).contains("read the clock"));
  require_finding("\"the length is right\" of wall/1 does not hold", Mistake::forgets_length, save);
}

TEST_CASE("a hosted object must not refer to a change or to its saved form") {
  require_finding("keeps a pointer or a string_view", Mistake::views_change);
  require_finding("keeps a pointer or a string_view", Mistake::views_saved_form, [](Kit& kit) {
    kit.save_objects();
    kit.query<GetBalance>(ref<Wall>(1), 0U);
  });
}

TEST_CASE("only apply() may change a hosted object") {
  require_finding("after seq 3: poster.reads is 1, but 0 after a rebuild", Mistake::counts_saved_reads, read_twice);
  require_finding("poster.reads is 1, but 0", Mistake::counts_saved_reads,
                  [](Kit& kit) { kit.query<GetBalance>(ref<Wall>(1), 0U); });
  require_finding("replay produced different hashes", Mistake::counts_unsaved_reads, read_twice);
  require_finding("Do of seq 2 gave another checksum", Mistake::counts_globally);
}

TEST_CASE("the checks of a hosted object repeat a bounded number of changes, and leave the hashes equal") {
  constexpr std::uint64_t requests = 1000;
  const auto hash_with = [](bool check_hosted) {
    Kit kit({.check_hosted = check_hosted});
    for (std::uint64_t i = 0; i < requests; ++i) kit.send<Do>(ref<Wall>(1), 0U, i, 0U, long_title);
    return kit.hash();
  };
  const Digest unchecked = hash_with(false);
  applied_changes = 0;
  CHECK(hash_with(true) == unchecked);
  CHECK(applied_changes > 4 * requests);
  CHECK(applied_changes < 30 * requests);
}

enum class Flaw : std::uint8_t { none, not_loaded, not_saved, only_read, undo_forgets, undo_leaves_hidden_value };
Flaw flaw = Flaw::none;

template <SaveMode Mode, int ChangesPerSave>
struct Counters {
  struct Saved {
    std::int64_t total = 0;
    std::int64_t next_id = 0;
    std::int64_t visits = 0;
  };
  using Changes = lockstep::Changes<Bump>;
  static constexpr auto save_mode = Mode;
  static constexpr int changes_per_save = ChangesPerSave;

  explicit Counters(const Saved& saved) : now(saved) {
    if (flaw == Flaw::not_loaded) now.total = 0;
  }
  void save(Saved& saved) const {
    saved = {now.total, flaw == Flaw::not_saved ? 0 : now.next_id, flaw == Flaw::only_read ? 0 : now.visits};
  }
  std::int64_t apply(const Bump& bump) {
    now.total += bump.amount();
    now.visits += 1;
    return now.next_id++ + hidden;
  }
  [[nodiscard]] std::uint64_t checksum() const { return 0; }
  void commit() { committed = now; }
  void undo() {
    if (flaw == Flaw::undo_forgets) committed.total = now.total;
    if (flaw == Flaw::undo_leaves_hidden_value) hidden = 1;
    now = committed;
  }

  Saved now;
  Saved committed = {};
  std::int64_t hidden = 0;
};

template <SaveMode Mode, int ChangesPerSave>
struct Shop {
  static constexpr auto name = "shop";
  using Accepts = lockstep::Accepts<Bump>;

  Hosted<Counters<Mode, ChangesPerSave>> counters;

  void on(const Bump& bump, Context& cx) {
    counters.apply(cx, bump);
    cx.reply<Count>(counters->now.visits);
  }
};

/// Returns the failures of a test that makes two changes, and neither saves nor refuses.
template <SaveMode Mode = SaveMode::complete, int ChangesPerSave = on_request>
std::string failures_with(Flaw chosen) {
  using Actor = Shop<Mode, ChangesPerSave>;
  flaw = chosen;
  std::string failures;
  {
    TestKit<Actor> kit;
    kit.on_failure([&](const std::string& text) { failures += text; });
    for (int i = 0; i != 2; ++i) kit.template send<Bump>(ref<Actor>(1), 5);
  }
  return failures;
}

TEST_CASE("a save that loses data is found, unless the class declares that") {
  CHECK(failures_with(Flaw::none) == "");
  CHECK(failures_with(Flaw::not_loaded).contains("counters.total is 5, but 0 after a save and a load"));
  CHECK(failures_with(Flaw::not_saved).contains("Bump of seq 3 gave another result"));
  CHECK(failures_with(Flaw::only_read).contains("whose save loses data"));
  for (const Flaw each : {Flaw::not_loaded, Flaw::not_saved, Flaw::only_read})
    CHECK(failures_with<SaveMode::lossy>(each) == "");
}

TEST_CASE("the changes after a real save run on the old object and on the new one") {
  CHECK(failures_with<SaveMode::complete, 1>(Flaw::none) == "");
  CHECK(failures_with<SaveMode::complete, 1>(Flaw::not_saved).contains("loses data in a save"));
  CHECK(failures_with<SaveMode::exact, 1>(Flaw::none) == "");
  CHECK(failures_with<SaveMode::exact, 1>(Flaw::not_saved).contains("not exact"));
}

TEST_CASE("undo() is verified without a refusal") {
  CHECK(failures_with(Flaw::undo_forgets).contains("counters.total is 0, but 5 after a change and its undo()"));
  CHECK(failures_with(Flaw::undo_leaves_hidden_value).contains("after an undo(), the change"));
}

}  // namespace lockstep::hosted_checker_test
