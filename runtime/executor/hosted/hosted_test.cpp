// SPDX-License-Identifier: Apache-2.0
#include "lockstep/hosted.hpp"

#include <doctest/doctest.h>
#include <fmt/format.h>

#include <algorithm>
#include <cassert>
#include <cerrno>
#include <functional>
#include <numeric>
#include <random>
#include <ranges>
#include <stdexcept>
#include <string>
#include <vector>

#include "journal/testing/golden.hpp"
#include "lockstep/actor.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "test_kit/inline_replayer.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::hosted_test {

using namespace testing;

enum class Fault : std::uint8_t { none, throws, asserts, allocates };

/// A change with padding.
struct Append {
  Fault fault = Fault::none;
  std::uint32_t count = 1;
};

int live_notebooks = 0;
int constructions = 0;
std::uint64_t checksum_error = 0;

/// A list of lines. Its save forgets `unsaved`.
struct Notebook {
  using Saved = Vector<String>;
  using Changes = lockstep::Changes<Append, Do, Bump>;
  static constexpr int changes_per_save = 4;

  explicit Notebook(const Saved& saved) {
    for (const String& line : saved) lines.emplace_back(line.view());
    if (ends_with("unloadable")) throw std::runtime_error("cannot load");
    ++live_notebooks;
    ++constructions;
  }
  ~Notebook() { --live_notebooks; }

  void save(Saved& saved) const {
    for (const std::string& line : lines) saved.emplace_back(line);
    read(ends_with("unsavable") ? Fault::asserts : Fault::none);
  }
  std::size_t apply(const Append& append) {
    lines.resize(lines.size() + append.count, fmt::format("a line that needs a block of its own: {}", ++unsaved));
    if (append.fault == Fault::throws) throw std::runtime_error("cannot append");
    if (append.fault == Fault::allocates) Vector<int>().push_back(1);
    assert(append.fault != Fault::asserts);
    return lines.size();
  }
  const std::string& apply(const Do& line) { return lines.emplace_back(line.text()->str()); }
  void apply(const Bump& size) { lines.resize(static_cast<std::size_t>(size.amount())); }
  [[nodiscard]] std::uint64_t checksum() const { return lines.size() * 100 + unsaved + checksum_error; }
  void read(Fault fault) const {
    is_reading = true;
    if (fault == Fault::throws) throw std::runtime_error("cannot read");
    assert(fault != Fault::asserts);
    is_reading = false;
  }
  [[nodiscard]] bool ends_with(std::string_view line) const { return !lines.empty() && lines.back() == line; }

  std::vector<std::string> lines;
  std::uint64_t unsaved = 0;
  mutable bool is_reading = false;
};

/// Has the default schedule of saves.
struct Tally {
  struct Saved {
    std::int64_t total = 7;
  };
  using Changes = lockstep::Changes<Bump>;

  explicit Tally(const Saved& saved) : total(saved.total) {}
  void save(Saved& saved) const { saved.total = total; }
  void apply(const Bump& bump) {
    total += bump.amount() + errno;
    errno = ERANGE;  // No later change may see this.
  }
  [[nodiscard]] std::int64_t checksum() const { return total; }

  std::int64_t total;
};

int undos = 0;
bool has_wrong_undo = false;

/// A stack with an exact save and an undo(). The save is not exact once the stack has a negative number.
struct Pile {
  using Saved = Vector<std::int64_t>;
  using Changes = lockstep::Changes<Bump>;
  static constexpr auto save_mode = SaveMode::exact;
  static constexpr int changes_per_save = on_request;

  explicit Pile(const Saved& saved) {
    for (const std::int64_t number : saved) numbers.push_back(std::abs(number));
    ++constructions;
  }
  void save(Saved& saved) const {
    for (const std::int64_t number : numbers) saved.push_back(number);
  }
  void apply(const Bump& bump) { numbers.push_back(bump.amount()); }
  [[nodiscard]] std::int64_t checksum() const { return std::accumulate(numbers.begin(), numbers.end(), 0L); }
  void commit() { committed = numbers.size(); }
  void undo() {
    ++undos;
    if (!has_wrong_undo) numbers.resize(committed);
  }

  std::vector<std::int64_t> numbers;
  std::size_t committed = 0;
};

std::uint64_t last_ticket = 0;

/// Takes its numbers from a global counter, and has no checksum.
struct Tickets {
  using Saved = std::uint64_t;
  using Changes = lockstep::Changes<Bump>;

  explicit Tickets(const Saved&) {}
  void save(Saved&) const {}
  std::vector<std::uint64_t> apply(const Bump&) { return {++last_ticket}; }
};

/// Takes its numbers from the same counter, and shows them only in its checksum.
struct Receipts {
  using Saved = std::uint64_t;
  using Changes = lockstep::Changes<Bump>;

  explicit Receipts(const Saved& saved) : last_number(saved) {}
  void save(Saved& saved) const { saved = last_number; }
  void apply(const Bump&) { last_number = ++last_ticket; }
  [[nodiscard]] std::uint64_t checksum() const { return last_number; }

  std::uint64_t last_number;
};

std::uint32_t filling_seed = 0;

/// Saves the numbers below `count` in each kind of container. `filling_seed` changes how, but not the values.
struct Catalog {
  struct Row {
    std::uint8_t group = 0;
    std::int64_t number = 0;
    String name = "a default that needs a block";
  };
  struct Saved {
    Map<std::int64_t, Row> map;
    Map<String, Set<std::int64_t>, std::greater<>> nested;
    HashMap<FixedString<7>, std::int64_t> hashed;
    Table<&Row::number, Index<"name", &Row::name>> table;
    Array<Optional<Vector<String>>, 2> names;
    Ring<std::int64_t> ring;
    Pool<String> pool;
    Handle<String> last_handle;
  };
  using Changes = lockstep::Changes<Bump>;
  static constexpr int changes_per_save = 1;

  static std::string name_of(std::int64_t number) { return fmt::format("the name of number {}", number); }

  explicit Catalog(const Saved& saved) : count(std::ssize(saved.map)) {
    if (count == 0) return;

    const std::size_t size = saved.map.size();
    CHECK((saved.hashed.size() == size && saved.table.size() == size && saved.ring.size() == size));
    CHECK((!saved.names[0] && saved.names[1]->size() == size));
    CHECK((saved.pool.size() == 1 && saved.pool[saved.last_handle] == name_of(count - 1)));
    for (std::size_t i = 0; i != size; ++i) {
      const auto number = static_cast<std::int64_t>(i);
      const std::string name = name_of(number);
      CHECK((saved.map.at(number).name == name && saved.nested.at(name_of(number % 3)).contains(number)));
      CHECK(saved.hashed.at(std::to_string(number)) == number);
      CHECK(saved.table.by<"name">().get_if(name)->number == number);
      CHECK(((*saved.names[1])[i] == name && saved.ring[i] == number));
    }
  }

  void save(Saved& saved) const {
    std::mt19937 random(filling_seed);
    auto numbers = std::ranges::to<std::vector>(std::views::iota(std::int64_t{0}, count));
    std::ranges::shuffle(numbers, random);
    Vector<std::int64_t> temporary;
    temporary.resize(random() % 1000);

    // Erased keys leave other buckets and nodes behind.
    for (std::uint32_t key = 0; key != 500 * filling_seed; ++key) saved.hashed[fmt::format("-{}", key)] = -1;
    Vector<String>& names = saved.names[1].emplace();
    names.reserve(random() % 1000);
    names.resize(numbers.size());
    for (const std::int64_t number : numbers) {
      const std::string name = name_of(number);
      saved.map[number].name = name;
      saved.nested[name_of(number % 3)].insert(number);
      saved.hashed[std::to_string(number)] = number;
      saved.table.insert({1, number, String(name)});
      names[static_cast<std::size_t>(number)] = name + std::string(random() % 40, ' ');
      names[static_cast<std::size_t>(number)].truncate(name.size());
    }
    saved.hashed.erase_if([](const auto&, std::int64_t number) { return number < 0; });

    for (std::int64_t number = numbers[0]; number != count; ++number) saved.ring.push_back(number);
    for (std::int64_t number = numbers[0]; number != 0; --number) saved.ring.push_front(number - 1);

    for (std::int64_t number = 0; number != count; ++number)
      saved.last_handle = saved.pool.insert(String(name_of(number)));
    for (const std::int64_t number : numbers)
      if (number != count - 1) saved.pool.erase({static_cast<std::uint32_t>(number), 1});
  }
  std::int64_t apply(const Bump& bump) { return count = bump.amount(); }

  std::int64_t count;
};

struct Desk;
using Script = std::function<void(Desk&, Transaction&)>;
Script script;

struct Desk {
  static constexpr auto name = "desk";
  static constexpr std::uint64_t arena_bytes = 16U << 20U;
  using Accepts = lockstep::Accepts<Alarm, Do, Bump>;
  struct Drawer {
    Hosted<Tally> tally;
  };

  Hosted<Notebook> notebook;
  Drawer drawer;
  Hosted<Pile> pile;
  Hosted<Tickets> tickets;
  Hosted<Receipts> receipts;
  Hosted<Catalog> catalog;

  void on(const Alarm&, Transaction& tx) { script(*this, tx); }
  void on(const Do& line, Context& cx) { notebook.apply(cx, line); }
  void on(const Bump& bump, Context& cx) { pile.apply(cx, bump); }
};

class Desks final : private TrapSink {
 public:
  Desks() {
    start();
    node_->run(journal_.batch(0));
  }

  /// Runs `handler` in a batch of its own, `times` times, and returns its last trap. A refusal is none.
  TrapKind run(Script handler, std::uint64_t key = 0, int times = 1) {
    script = std::move(handler);
    trap_ = TrapKind::none;
    for (int i = 0; i != times; ++i)
      journal_.add({.target = ref<Desk>(key).address(),
                    .message_type = message_id<Alarm>,
                    .requester = Requester::of_connection(route_id(1, 0, 1)),
                    .request = journal_.size()},
                   builder_.encode<Alarm>(0U), 1);
    node_->run(journal_.seal(1));
    return trap_;
  }
  TrapKind append(Append change = {}, std::uint64_t key = 0) {
    return run([change](Desk& desk, Context& cx) { desk.notebook.apply(cx, change); }, key);
  }
  std::vector<std::string> lines(std::uint64_t key = 0) {
    std::vector<std::string> result;
    REQUIRE(run([&](Desk& desk, Context&) { result = desk.notebook->lines; }, key) == TrapKind::none);
    return result;
  }
  void restart() {
    const InlineReplayer::SavedState saved = node_->save(journal_.end());
    start();
    REQUIRE(node_->restore(saved));
  }
  std::vector<std::byte> image(std::uint64_t key = 0) {
    const std::span<const std::byte> bytes = node_->host(0).find(ref<Desk>(key).address())->arena->image();
    return {bytes.begin(), bytes.end()};
  }
  HostedObjects& objects() { return node_->host(0).get().hosted(); }
  Digest root() { return node_->end().root; }
  ActorTypeMetrics& metrics() { return node_->host(0).metrics().at(0); }

 private:
  void start() {
    node_.emplace(application<Desk>(), journal_.genesis(), InlineReplayer::Options{});
    node_->host(0).traps().report_to(this);
  }
  void on_trap(const TrapReport& report) override { trap_ = report.kind; }

  MemoryJournal journal_{{Limits{.shards = 1, .handler_write_bytes = 64U << 10U}, application<Desk>().digest()},
                         application<Desk>().schema_id(),
                         1};
  std::optional<InlineReplayer> node_;
  MessageBuilder builder_{4096};
  TrapKind trap_ = TrapKind::none;
};

TEST_CASE("a hosted object takes structs and messages, and a rebuild repeats them") {
  Desks desks;
  desks.run([](Desk& desk, Transaction& tx) {
    CHECK(desk.notebook.apply<Do>(tx, 0U, 0U, 0U, "by position") == "by position");
    desk.notebook.apply<Do>(tx, {.text = "by name"});
    tx.invoke<Do>(ref<Desk>(0), 0U, 0U, 0U, "delivered");
    desk.drawer.tally.apply(tx, Bump(10));
    desk.drawer.tally.apply<Bump>(tx, 100);
  });
  desks.restart();
  CHECK(desks.lines() == std::vector<std::string>{"by position", "by name", "delivered"});
  desks.run([](Desk& desk, Context& cx) {
    CHECK(desk.drawer.tally->total == 117);
    CHECK(desk.notebook.apply(cx, Append{.count = 2}) == 5);
  });
}

TEST_CASE("a save follows the handler, so that its references to the object stay valid") {
  Desks desks;
  desks.run([](Desk& desk, Context& cx) {
    const Notebook& notebook = *desk.notebook;
    for (int i = 0; i != 10; ++i) desk.notebook.apply(cx, Append{});
    CHECK(notebook.unsaved == 10);
  });
  CHECK(desks.metrics().saves_total.value() == 1);
  desks.run([](Desk& desk, Context&) { CHECK(desk.notebook->unsaved == 0); });
}

TEST_CASE("a small object is saved after 256 changes by default") {
  Desks desks;
  for (std::uint64_t count = 1; count != 600; ++count) {
    desks.run([](Desk& desk, Context& cx) { desk.drawer.tally.apply(cx, Bump(1)); });
    REQUIRE(desks.metrics().saves_total.value() == count / 256);
  }
}

TEST_CASE("a change that fails is undone") {
  Desks desks;
  desks.append();
  CHECK(desks.append({Fault::throws}) == TrapKind::exception);
  CHECK(desks.append({Fault::asserts}) == TrapKind::assertion);
  CHECK(live_notebooks == 0);
  CHECK(desks.append({Fault::allocates}) == TrapKind::misuse);
  const auto catch_failure = [](Desk& desk, Context& cx) {
    CHECK_THROWS(desk.notebook.apply(cx, Append{Fault::throws}));
    CHECK(desk.notebook.apply(cx, Append{}) == 2);
  };
  CHECK(desks.run(catch_failure) == TrapKind::none);
  CHECK(desks.lines().size() == 2);
}

TEST_CASE("only a refusal after apply() causes a rebuild") {
  Desks desks;
  desks.append();
  const int before = constructions;
  desks.run([](Desk& desk, Context& cx) { cx.refuse<Count>(std::ssize(desk.notebook->lines)); });
  CHECK(desks.lines().size() == 1);
  CHECK(constructions == before);
  desks.run([](Desk& desk, Context& cx) {
    desk.notebook.apply(cx, Append{});
    cx.refuse<Count>(0);
  });
  CHECK(desks.lines().size() == 1);
  CHECK(constructions == before + 1);
}

TEST_CASE("a transaction undoes and saves the objects of all its actors") {
  Desks desks;
  const auto write = [](Desk&, Transaction& tx) {
    for (int i = 0; i != 4; ++i) tx.invoke<Do>(ref<Desk>(1), 0U, 0U, 0U, "one");
    tx.invoke<Do>(ref<Desk>(2), 0U, 0U, 0U, "two");
  };
  desks.run(write);
  CHECK(desks.metrics().saves_total.value() == 1);
  desks.run([&](Desk& desk, Transaction& tx) {
    write(desk, tx);
    tx.refuse<Count>(0);
  });
  CHECK(desks.metrics().saves_total.value() == 1);
  desks.run([](Desk&, Transaction& tx) {
    const auto count_lines = [](const Desk& other) { return other.notebook->lines.size(); };
    CHECK(tx.read(ref<Desk>(1), count_lines) == 4U);
    CHECK(tx.read(ref<Desk>(2), count_lines) == 1U);
  });
}

TEST_CASE("a save that fails loses nothing, and is tried again") {
  for (const char* const line : {"unsavable", "unloadable"}) {
    CAPTURE(line);
    Desks desks;
    const auto write = [line](Desk& desk, Context& cx) { desk.notebook.apply<Do>(cx, 0U, 0U, 0U, line); };
    for (int i = 0; i != 7; ++i) CHECK(desks.run(write) == TrapKind::none);
    CHECK(desks.metrics().failed_saves_total.value() == 1);
    desks.run([](Desk& desk, Context&) { CHECK_FALSE(desk.notebook->is_reading); });
    desks.restart();
    desks.append();
    CHECK(desks.metrics().saves_total.value() == 1);
    CHECK(desks.lines().size() == 8);
  }
}

TEST_CASE("assign() cannot commit a saved form that the constructor rejects") {
  Desks desks;
  desks.append();
  const auto assign = [](Desk& desk, Context&) {
    Notebook::Saved saved;
    saved.emplace_back("unloadable");
    CHECK_THROWS(desk.notebook.assign(std::move(saved)));
  };
  CHECK(desks.run(assign) == TrapKind::exception);
  CHECK(desks.lines().size() == 1);
}

TEST_CASE("a save may exceed handler_write_bytes, and a smaller object gives its memory back") {
  Desks desks;
  desks.append({.count = 10'000});
  for (int i = 0; i != 15; ++i) desks.append();
  CHECK(desks.metrics().saves_total.value() == 4);
  CHECK(desks.image().size() > 500'000);
  desks.run([](Desk& desk, Context& cx) { desk.notebook.apply(cx, Bump(1)); });
  for (int i = 0; i != 7; ++i) desks.append();
  CHECK(desks.image().size() < 5'000);
  CHECK(desks.lines().size() == 8);
}

TEST_CASE("an object stops growing while it can still be saved") {
  Desks desks;
  TrapKind trap = TrapKind::none;
  while (trap == TrapKind::none) trap = desks.append({.count = 1'000});
  CHECK(trap == TrapKind::arena_exhausted);
  CHECK(desks.metrics().failed_saves_total.value() == 0);
  CHECK(desks.lines().size() == 4'000 * desks.metrics().saves_total.value());
}

TEST_CASE("an actor that stops, or whose first handler fails, frees its object") {
  Desks desks;
  for (std::uint32_t key = 1; key != 4; ++key) desks.append({.count = key}, key);
  desks.append({Fault::throws}, 4);
  CHECK(live_notebooks == 3);
  desks.run([](Desk&, Context& cx) { cx.stop(); }, 1);
  CHECK(live_notebooks == 2);
  CHECK(desks.lines(3).size() == 3);
  CHECK(desks.lines(1).empty());
}

TEST_CASE("assign() replaces the object, unless the handler fails") {
  Desks desks;
  desks.run([](Desk& desk, Context&) { desk.drawer.tally.assign({.total = 1}); });
  desks.run([](Desk& desk, Context& cx) {
    desk.drawer.tally.assign({.total = 2});
    cx.refuse<Count>(0);
  });
  desks.run([](Desk& desk, Context&) { CHECK(desk.drawer.tally->total == 1); });
  CHECK(desks.run([](Desk&, Context&) { static_cast<void>(Hosted<Tally>().get()); }) == TrapKind::misuse);
}

TEST_CASE("a node that restarts has the same object as one that does not, although the save is incomplete") {
  std::mt19937 random(1);
  Desks steady;
  Desks restarted;
  for (int step = 0; step != 200; ++step) {
    const Append change{random() % 5 == 0 ? Fault::throws : Fault::none};
    const std::uint64_t key = random() % 3;
    const bool compacts = random() % 10 == 0;
    if (random() % 10 == 0) restarted.restart();
    for (Desks* const desks : {&steady, &restarted}) {
      desks->append(change, key);
      if (compacts) desks->run([](Desk&, Context& cx) { cx.compact(); }, key);
    }
    REQUIRE(steady.lines(key) == restarted.lines(key));
    REQUIRE(steady.root() == restarted.root());
  }
}

TEST_CASE("a rebuild reports the first change that differs, unless a break is confirmed") {
  Desks desks;
  desks.append();
  checksum_error = 1;
  std::uint64_t seq = 0;
  desks.run([&](Desk& desk, Context& cx) {
    desk.notebook.apply(cx, Append{});
    seq = cx.seq();
  });
  desks.append();
  checksum_error = 0;
  desks.restart();
  const auto before = desks.image();
  desks.objects().rebuild_all();
  CHECK(desks.image() == before);
  REQUIRE(desks.objects().difference() != nullptr);
  CHECK(desks.objects().difference()->seq == seq);
  CHECK(desks.objects().difference()->text.contains("desk/0.notebook"));

  desks.restart();
  desks.objects().accept_differences();
  CHECK(desks.lines().size() == 3);
  CHECK(desks.metrics().loads_total.value() == 1);
  CHECK(desks.objects().difference() == nullptr);
}

TEST_CASE("a rebuild compares the results of a class without a checksum") {
  Desks desks;
  desks.run([](Desk& desk, Context& cx) { desk.tickets.apply(cx, Bump(1)); });
  desks.restart();
  desks.objects().rebuild_all();
  REQUIRE(desks.objects().difference() != nullptr);
  CHECK(desks.objects().difference()->text.contains("gave another result"));
}

TEST_CASE("a rebuild that generates other IDs differs in the checksum of an apply() without a result") {
  Desks desks;
  desks.run([](Desk& desk, Context& cx) { desk.receipts.apply(cx, Bump(1)); });
  desks.restart();
  desks.objects().rebuild_all();
  REQUIRE(desks.objects().difference() != nullptr);
  CHECK(desks.objects().difference()->text.contains("gave another checksum"));
}

TEST_CASE("saves of equal values have equal hashes, however save() has filled the containers") {
  const auto roots_with = [](std::uint32_t seed) {
    filling_seed = seed;
    Desks desks;
    std::vector<Digest> roots;
    for (const int count : {5, 300, 300, 1}) {
      desks.run([count](Desk& desk, Context& cx) { desk.catalog.apply(cx, Bump(count)); });
      desks.run([count](Desk& desk, Context&) { CHECK(desk.catalog->count == count); });
      roots.push_back(desks.root());
    }
    CHECK(desks.metrics().saves_total.value() == 4);
    return roots;
  };

  const std::vector<Digest> expected = roots_with(0);
  for (const std::uint32_t seed : {1U, 2U}) CHECK((roots_with(seed) == expected));
}

TEST_CASE("an object is not used again after a trap in its const function") {
  for (const Fault fault : {Fault::throws, Fault::asserts}) {
    Desks desks;
    desks.append();
    const auto read = [](const Desk& desk, Fault how) { return desk.notebook->read(how), 0; };
    const auto check = [](Desk& desk, Context&) { CHECK_FALSE(desk.notebook->is_reading); };
    CHECK(desks.run([&](Desk& desk, Context&) { read(desk, fault); }) != TrapKind::none);
    desks.run(check);
    CHECK(desks.run([&](Desk&, Transaction& tx) { static_cast<void>(tx.read(ref<Desk>(0), read, fault)); }, 1) !=
          TrapKind::none);
    desks.run(check);

    desks.run([](Desk&, Context&) { throw std::runtime_error("this handler has used no object"); });
    desks.run(check);
    CHECK(desks.metrics().rebuilds_total.value() == 2);
  }
}

TEST_CASE("undo() replaces the rebuild for all changes of a transaction, unless it leaves another checksum") {
  Desks desks;
  const auto push_twice = [](Desk&, Transaction& tx) {
    for (const int number : {1, 2}) tx.invoke<Bump>(ref<Desk>(1), number);
  };
  const auto refuse = [&](Desk& desk, Transaction& tx) {
    push_twice(desk, tx);
    tx.refuse<Count>(0);
  };
  const auto check = [](Desk& desk, Context&) { CHECK(desk.pile->numbers == std::vector<std::int64_t>{1, 2}); };
  undos = 0;
  desks.run(push_twice);
  desks.run(refuse);
  desks.run([&](Desk& desk, Transaction& tx) {
    push_twice(desk, tx);
    throw std::runtime_error("a trap");
  });
  desks.run(check, 1);
  CHECK(undos == 2);
  CHECK(desks.metrics().rebuilds_total.value() == 0);

  has_wrong_undo = true;
  desks.run(refuse);
  has_wrong_undo = false;
  desks.run(check, 1);
  CHECK(desks.metrics().rebuilds_total.value() == 1);
}

TEST_CASE("a handler chooses when to save, and an exact save keeps the object") {
  Desks desks;
  const auto push = [](Desk& desk, Context& cx) { desk.pile.apply(cx, Bump(1)); };
  desks.run(push, 0, 300);
  desks.run([](Desk& desk, Context& cx) {
    desk.pile.save(cx);
    cx.refuse<Count>(0);
  });
  for (int i = 0; i != 4; ++i) desks.append();
  CHECK(desks.metrics().saves_total.value() == 1);  // Of the notebook.

  const int before = constructions;
  desks.run([](Desk& desk, Context& cx) { desk.pile.save(cx); });
  desks.run(push);
  CHECK(desks.metrics().saves_total.value() == 2);
  CHECK(constructions == before);
  desks.restart();
  desks.run([](Desk& desk, Context&) { CHECK(desk.pile->checksum() == 301); });
  CHECK(desks.objects().difference() == nullptr);
}

TEST_CASE("a save that is not exact, although its class says so, is a divergence until a break") {
  Desks desks;
  desks.run([](Desk& desk, Context& cx) {
    desk.pile.apply(cx, Bump(-1));
    desk.pile.save(cx);
  });
  desks.restart();
  desks.objects().rebuild_all();
  REQUIRE(desks.objects().difference() != nullptr);
  CHECK(desks.objects().difference()->text.contains("not exact"));

  desks.run([](Desk& desk, Context& cx) { desk.pile.apply(cx, Bump(-1)); });
  desks.objects().run_break();
  desks.restart();
  desks.objects().rebuild_all();
  CHECK(desks.objects().difference() == nullptr);
}

TEST_CASE("the requests of one batch cause only a few slow rebuilds") {
  const Script refuse = [](Desk& desk, Context& cx) {
    desk.notebook.apply(cx, Append{});
    cx.refuse<Count>(0);
  };
  const Script catch_failure = [](Desk& desk, Context& cx) {
    try {
      desk.notebook.apply(cx, Append{Fault::throws});
    } catch (const std::runtime_error&) {
      cx.reply<Count>(0);
    }
  };
  for (const Script& hostile : {refuse, catch_failure}) {
    Desks desks;
    for (int i = 0; i != 4; ++i) desks.append({.count = 4'000});
    CHECK(desks.run(hostile, 0, 100) == TrapKind::skipped);
    CHECK(desks.lines().size() == 16'000);
    CHECK(desks.metrics().rebuilds_total.value() == 4);
  }
}

TEST_CASE("the layout of a hosted object matches the golden file") {
  Desks desks;
  for (int i = 0; i != 5; ++i) desks.append();
  desks.run([](Desk& desk, Context& cx) { desk.drawer.tally.apply(cx, Bump(3)); });
  const std::vector<std::byte> image = desks.image();
  CHECK(dump(image) == golden("runtime/executor/hosted/golden/hosted.hex", image));
}

}  // namespace lockstep::hosted_test
