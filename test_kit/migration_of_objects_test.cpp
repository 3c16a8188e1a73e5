// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <cstdint>
#include <stdexcept>
#include <string>

#include "journal/testing/scratch_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::migration_of_objects_test {

using namespace testing;

struct Cents {
  std::int32_t cents = 0;
};
struct Micros {
  using Renames = lockstep::Renames<"cents", "micros">;
  std::int64_t micros = 0;
  void migrate(From<1>, StateView) { micros *= 10'000; }
};

/// Returns the only number in a saved form.
auto& number_in(auto& saved) {
  if constexpr (requires { saved.cents; }) {
    return saved.cents;
  } else if constexpr (requires { saved.micros; }) {
    return saved.micros;
  } else {
    return saved;
  }
}

constexpr int unsavable_total = 13;

/// Adds `factor` times each amount. With a negative factor, it rejects a positive sum.
template <class Form, int factor, class... OtherChanges>
struct Sum {
  using Saved = Form;
  using Changes = lockstep::Changes<OtherChanges..., Bump>;

  explicit Sum(const Saved& saved) : total(static_cast<int>(number_in(saved))) {
    if (factor < 0 && total > 0) throw std::runtime_error("a positive sum");
  }
  void save(Saved& saved) const {
    if (total == unsavable_total) throw std::runtime_error("cannot save");
    number_in(saved) = total;
  }
  void apply(const Bump& bump) { total += factor * static_cast<int>(bump.amount()); }
  void apply(const Count&) {}
  [[nodiscard]] int checksum() const { return total; }

  int total;
};

std::int64_t latest_total = 0;

template <class Field>
struct Till {
  static constexpr auto name = "till";
  using Accepts = lockstep::Accepts<Bump>;
  struct Drawer {
    Field sum{};
  };
  std::int64_t unused = 0;
  Drawer drawer;

  void on(const Bump& bump, [[maybe_unused]] Context& cx) {
    if constexpr (detail::IsHosted<Field>) {
      drawer.sum.apply(cx, bump);
      latest_total = drawer.sum->total;
    } else {
      number_in(drawer.sum) += static_cast<int>(bump.amount());
      latest_total = number_in(drawer.sum);
    }
  }
};
using OldTill = Till<Hosted<Sum<Cents, 1>>>;
using DoublingTill = Till<Hosted<Sum<Cents, 2>>>;
using RejectingTill = Till<Hosted<Sum<Cents, -1>>>;
using NumberTill = Till<Hosted<Sum<std::int32_t, 2>>>;

struct AssigningTill {
  static constexpr auto name = "till";
  using Accepts = lockstep::Accepts<Bump>;
  using Retires = lockstep::Retires<"unused", "drawer">;
  Hosted<Sum<Cents, 1>> sum;

  void migrate(From<1>, StateView old) { sum.assign({10 * old["drawer.sum.cents"].as<std::int32_t>()}); }
  void on(const Bump&, Context&) { latest_total = sum->total; }
};

/// Adds `amount` in the old program, and 100 in the new one. Returns the total, or the failure of the migration.
template <class Before, class After>
std::string total_after_upgrade(std::uint32_t release = 2, int amount = 5) {
  const ScratchDirectory directory;
  const bool is_saved = amount != unsavable_total;
  TestKit<Before> old({.limits = {.shards = 1}, .check_hosted = is_saved});
  old.template send<Bump>(ref<Before>(1), amount);
  const std::string snapshot = old.save_snapshot(directory.path());
  try {
    TestKit<After> kit({.release = release, .snapshot = snapshot, .check_hosted = is_saved});
    kit.template send<Bump>(ref<After>(1), 100);
    return std::to_string(latest_total);
  } catch (const TestFailure& failure) {
    return failure.what();
  }
}

TEST_CASE("a new release does not repeat the changes of a hosted object") {
  CHECK(total_after_upgrade<OldTill, DoublingTill>() == "205");
}

TEST_CASE("a saved form migrates by the usual rules, also with other Changes") {
  CHECK(total_after_upgrade<OldTill, Till<Hosted<Sum<Micros, 1, Count>>>>() == "50100");
  CHECK(total_after_upgrade<OldTill, AssigningTill>() == "50");
}

TEST_CASE("a value becomes a hosted object, and the reverse") {
  CHECK(total_after_upgrade<Till<Cents>, DoublingTill>() == "205");
  CHECK(total_after_upgrade<DoublingTill, Till<Cents>>() == "110");
  CHECK(total_after_upgrade<Till<std::int32_t>, NumberTill>() == "205");
  CHECK(total_after_upgrade<NumberTill, Till<std::int32_t>>() == "110");
}

TEST_CASE("a migration fails if the new release cannot construct an object") {
  constexpr const char* error = "sum: the new release cannot construct the hosted object: a positive sum";
  CHECK(total_after_upgrade<OldTill, RejectingTill>().contains(error));
  CHECK(total_after_upgrade<Till<Cents>, RejectingTill>().contains(error));
}

/// Its save is exact only if it `loses` nothing.
template <int loses, class... OtherChanges>
struct ExactSum : Sum<Cents, 1, OtherChanges...> {
  static constexpr auto save_mode = SaveMode::exact;
  explicit ExactSum(const Cents& saved) : Sum<Cents, 1, OtherChanges...>({saved.cents - loses}) {}
  [[nodiscard]] int checksum() const { return this->total; }
};

TEST_CASE("a release with an exact save must reproduce the checksum of the old one") {
  using ExactTill = Till<Hosted<ExactSum<0>>>;
  CHECK(total_after_upgrade<ExactTill, ExactTill>() == "105");
  CHECK(total_after_upgrade<ExactTill, Till<Hosted<ExactSum<1>>>>().contains("may have lost data"));
  CHECK(total_after_upgrade<ExactTill, Till<Hosted<ExactSum<1, Count>>>>().contains("may have lost data"));
  CHECK(total_after_upgrade<ExactTill, DoublingTill>() == "205");
  CHECK(total_after_upgrade<OldTill, ExactTill>() == "105");
}

TEST_CASE("only the same release takes a snapshot with unsaved changes") {
  constexpr const char* error = "till/1.drawer.sum: the hosted object has 1 unsaved change";
  CHECK(total_after_upgrade<OldTill, OldTill>(2, unsavable_total).contains(error));
  CHECK(total_after_upgrade<OldTill, Till<Cents>>(1, unsavable_total).contains(error));
  CHECK(total_after_upgrade<OldTill, OldTill>(1, unsavable_total) == "113");
}

}  // namespace lockstep::migration_of_objects_test
