// SPDX-License-Identifier: Apache-2.0
#include "lockstep/manifest.hpp"

#include <doctest/doctest.h>
#include <flatbuffers/idl.h>

#include "actors/src/state/upgrade_plan.hpp"
#include "journal/testing/golden.hpp"
#include "lockstep/actor.hpp"
#include "lockstep/application.hpp"
#include "test_messages_generated.h"

namespace lockstep::manifest_test {

using namespace testing;
using Changes = std::vector<std::string>;

struct Original {
  std::int64_t balance, debt;
};
struct Swapped {
  std::int64_t debt, balance;
};
struct Extended {
  std::int64_t balance, debt, limit;
};

template <class State, class Accepted = Accepts<Bump, Count>, class Received = Receives<>, std::uint64_t bytes = 4096>
struct Wallet {
  static constexpr auto name = "wallet";
  static constexpr std::uint64_t arena_bytes = bytes;
  using Accepts = Accepted;
  using Receives = Received;

  State money;

  void on(const auto&, Context&) {}
};

struct Other {
  static constexpr auto name = "other";
  using Accepts = lockstep::Accepts<Bump>;
  void on(const Bump&, Context&) {}
};

std::vector<std::span<const std::byte>> compile(const std::vector<std::string>& files) {
  static std::vector<flatbuffers::DetachedBuffer> compiled;
  std::vector<std::span<const std::byte>> schemas;
  for (const std::string& file : files) {
    flatbuffers::Parser parser;
    parser.opts.binary_schema_comments = parser.opts.binary_schema_builtins = true;
    REQUIRE_MESSAGE(parser.Parse(file.c_str()), parser.error_);
    parser.Serialize();
    const auto& bytes = compiled.emplace_back(parser.builder_.Release());
    schemas.push_back(std::as_bytes(std::span(bytes.data(), bytes.size())));
  }
  return schemas;
}

/// Compiles the schema `files`, and returns the manifest after encoding and decoding it.
template <class... Actors>
Manifest manifest_of(const std::vector<std::string>& files = {}) {
  return Manifest::decode(Manifest(std::vector<ActorType>{actor_type<Actors>...}, compile(files)).encode()).value();
}

template <class... Actors>
Changes changes_to() {
  return compare(manifest_of<Wallet<Original>>(), manifest_of<Actors...>());
}

const std::string sample =
    "enum E:byte { x, y } struct S { a:int; b:int; } table T { s:[S]; } union U { T } "
    "table Do { what:string; n:long; e:E; u:U; }";

Changes edit_schema(const std::string& from, const std::string& to) {
  return compare(manifest_of<>({sample}),
                 manifest_of<>({std::string(sample).replace(sample.find(from), from.size(), to)}));
}

TEST_CASE("the order of message lists and actor types is not a change") {
  CHECK(changes_to<Wallet<Original, Accepts<Count, Bump>>>().empty());
  CHECK(application<Wallet<Original>, Other>().digest() == application<Other, Wallet<Original>>().digest());
}

TEST_CASE("schema edits that do not affect messages are not changes") {
  CHECK(edit_schema("table Do", "\n/// A request.\ntable Do").empty());
  CHECK(edit_schema("u:U; }", "u:U; more:int (deprecated); } root_type Do;").empty());
  CHECK(edit_schema("what:string; n:long; e:E; u:U;", "n:long (id:1); u:U (id:4); what:string (id:0); e:E (id:2);")
            .empty());
  const std::string other = "enum A:int { z } table B { a:A; next:B; }";
  CHECK(manifest_of<>({sample, other, sample}).encode() == manifest_of<>({other + sample}).encode());
  CHECK(manifest_of<>({other, sample}).encode() == manifest_of<>({sample + other}).encode());
}

TEST_CASE("a changed message is reported by field") {
  const std::string n_became = "type Do: field n changed from 'long, id 1' to ";
  CHECK(edit_schema("n:long", "n:double") == Changes{n_became + "'double, id 1'"});
  CHECK(edit_schema("n:long", "n:long = 5") == Changes{n_became + "'long = 5, id 1'"});
  CHECK(edit_schema("n:long", "n:long = null") == Changes{n_became + "'long = null, id 1'"});
  CHECK(edit_schema("n:long", "n:long (deprecated)") == Changes{n_became + "'long, id 1, deprecated'"});
  CHECK(edit_schema("what:string; n:long", "n:long; what:string").at(0) == n_became + "'long, id 0'");
  CHECK(edit_schema("u:U;", "u:U; more:int;") == Changes{"type Do: field more was added"});
  CHECK(edit_schema("s:[S]", "s:[S] (deprecated)") == Changes{"type T: field s was removed"});
  CHECK(edit_schema("x, y", "x, y = 2") == Changes{"type E: value y changed from '1' to '2'"});
  CHECK(edit_schema("b:int", "b:float") == Changes{"type S: field b changed from 'int, id 1' to 'float, id 1'"});
  CHECK(edit_schema("{ T }", "{ T: Do }") == Changes{"type U: value T changed from '1, T' to '1, Do'"});
}

TEST_CASE("a changed actor is reported by field, message or limit") {
  CHECK(changes_to<Wallet<Swapped>>().at(0).starts_with("actor wallet: state field money.balance "));
  CHECK(changes_to<Wallet<Extended>>().at(0).starts_with("actor wallet: state field money.limit was added"));
  CHECK(changes_to<Wallet<Original>, Other>() == Changes{"actor other was added"});
  CHECK(changes_to<Wallet<Original, Accepts<Bump>>>() ==
        Changes{"actor wallet: message lockstep.testing.Count was removed"});
  CHECK(changes_to<Wallet<Original, Accepts<Bump>, Receives<Count>>>().at(0).contains("Count changed from 'Accepts"));
  CHECK(changes_to<Wallet<Original, Accepts<Bump, Count>, Receives<>, 8192>>() ==
        Changes{"actor wallet: arena_bytes changed from '4096' to '8192'"});
}

enum class Tier : std::uint8_t { gold };
enum class RenumberedTier : std::uint8_t { gold = 1 };
struct Tiers {
  Tier now, best;
  std::uint8_t count;
};
struct NextTiers {
  RenumberedTier now, best;
  std::uint8_t visits;
  using Renames [[maybe_unused]] = lockstep::Renames<"count", "visits">;
};

TEST_CASE("a plan lists a rename once, and a renumbered enum for each field") {
  const std::vector<ActorType> actors{actor_type<Wallet<NextTiers>>};
  const Application next(actors, compile({}));
  CHECK(plan_upgrade(manifest_of<Wallet<Tiers>>(), next).changes ==
        Changes{"actor wallet: state field money.now changed enumerator gold from 0 to 1",
                "actor wallet: state field money.best changed enumerator gold from 0 to 1",
                "actor wallet: state field money.count is renamed to visits"});
}

TEST_CASE("a plan warns of the compatible changes that break JSON clients") {
  const auto warnings = [](const std::string& from, const std::string& to) {
    const Application edited({}, compile({std::string(sample).replace(sample.find(from), from.size(), to)}));
    const UpgradePlan plan = plan_upgrade(manifest_of<>({sample}), edited);
    REQUIRE(plan.is_compatible());
    return plan.warnings.empty() ? "" : plan.text();
  };
  CHECK(warnings("n:long", "renamed:long").contains("field n is renamed to renamed, which breaks JSON clients"));
  CHECK(warnings("n:long", "n:long (deprecated)").contains("field n is deprecated, which breaks JSON clients"));
  CHECK(warnings("x, y", "x, z").contains("y is renamed to z"));
  CHECK(warnings("x, y", "x, y, z").empty());
  CHECK(warnings("u:U; }", "u:U; more:int; }").empty());
}

TEST_CASE("an upgrade accepts only the schema changes that keep old messages readable") {
  const auto accepts = [](const std::string& from, const std::string& to) {
    const Application edited({}, compile({std::string(sample).replace(sample.find(from), from.size(), to)}));
    return plan_upgrade(manifest_of<>({sample}), edited).is_compatible();
  };
  CHECK(accepts("u:U; }", "u:U; more:int = 3; } table New { text:string (required); }"));
  CHECK(accepts("n:long", "renamed:long"));
  CHECK(accepts("n:long; e:E; u:U;", "old_n:long; e:E; u:U; n:double;"));
  CHECK(accepts("n:long", "n:long (deprecated)"));
  CHECK(accepts("s:[S]", "s:[S] (deprecated)"));
  CHECK(accepts("x, y", "x, y, z"));
  CHECK(accepts("{ T }", "{ T, Do }"));
  CHECK(accepts("Do { what:string; n:long", "DoV2 { what:string; n:double"));
  CHECK(!accepts("n:long", "n:double"));
  CHECK(!accepts("n:long; e:E; u:U;", "old_n:long (deprecated); e:E; u:U; n:double;"));
  CHECK(!accepts("n:long", "n:long = 5"));
  CHECK(!accepts("s:[S];", ""));
  CHECK(!accepts("u:U;", "u:U; more:string (required);"));
  CHECK(!accepts("a:int; b:int", "b:int; a:int"));
  CHECK(!accepts("b:int", "b:int; c:int"));
  CHECK(!accepts("x, y", "y, x"));
  CHECK(!accepts("x, y", "x, inserted, y"));
  CHECK(!accepts("s:[S];", "inserted:[S]; s:[S];"));
  CHECK(!accepts("E:byte", "E:short"));
}

struct RetiresCount {
  static constexpr auto name = "wallet";
  using Accepts = lockstep::Accepts<Bump>;
  using Retires = lockstep::Retires<"lockstep.testing.Count">;
  Original money;
  void on(const Bump&, Context&) {}
};

TEST_CASE("an upgrade drops an actor type or a client message only if it is retired") {
  const Manifest old = manifest_of<Wallet<Original>>();
  CHECK(plan_upgrade(old, application<Wallet<Original>, Other>()).text().ends_with("no actor needs migration\n"));
  CHECK(plan_upgrade(old, application<Wallet<Swapped>>()).text().ends_with("every wallet actor is migrated\n"));
  CHECK(plan_upgrade(old, application<Other>()).problems.at(0).starts_with("actor wallet would be lost"));
  CHECK(plan_upgrade(old, application<Other>().as_release(2, {"wallet"})).is_compatible());
  CHECK(plan_upgrade(old, application<Wallet<Original, Accepts<Bump>>>()).problems.at(0).contains("no longer send"));
  CHECK(plan_upgrade(old, application<RetiresCount>()).is_compatible());
}

TEST_CASE("the rejection of a changed message field explains how to replace the message") {
  const Manifest old = manifest_of<Wallet<Original>>({"namespace lockstep.testing; table Count { n:long; }"});
  const auto problems = [&](const std::string& table) {
    const std::vector<ActorType> actors{actor_type<RetiresCount>};
    return plan_upgrade(old, Application(actors, compile({"namespace lockstep.testing; " + table}))).problems;
  };
  CHECK(
      problems("table Count { n:double; }")
          .at(0)
          .ends_with(
              "to CountV2, and add `using Retires = lockstep::Retires<\"lockstep.testing.Count\">;` to actor wallet"));
  CHECK(problems("table CountV2 { n:double; }").empty());
}

TEST_CASE("an upgrade neither skips a release nor returns to an earlier one") {
  const Application& app = application<Other>();
  for (std::uint32_t to = 1; to <= 4; ++to)
    CHECK(plan_upgrade(app.as_release(2).manifest(), app.as_release(to)).is_compatible() == (to == 2 || to == 3));
}

TEST_CASE("a manifest matches its golden file") {
  const std::vector<std::byte> bytes = manifest_of<Wallet<Original>>({sample}).encode();
  CHECK(dump(bytes) == golden("actors/golden/manifest.hex", bytes));
}

TEST_CASE("a nested struct has one manifest under every flatc") {
  const auto compile_with = [](flatbuffers::FieldDef::Presence presence) {
    flatbuffers::Parser parser;
    REQUIRE(parser.Parse("struct Point { x:long; } struct Line { from:Point; to:Point; }"));
    for (flatbuffers::FieldDef* field : parser.LookupStruct("Line")->fields.vec) field->presence = presence;
    parser.Serialize();
    return parser.builder_.Release();
  };
  for (const auto presence : {flatbuffers::FieldDef::kOptional, flatbuffers::FieldDef::kDefault}) {
    const flatbuffers::DetachedBuffer schema = compile_with(presence);
    const std::array schemas{std::as_bytes(std::span(schema.data(), schema.size()))};
    const Application app(application<Other>().actors(), schemas);
    CHECK(xxh3_64(app.manifest().schema()) == 0x1b67771bb0e5dbdeU);  // Version 0.3.0 with flatc 2.0.8.
  }
}

TEST_CASE("a damaged manifest is rejected or reported as different") {
  const Manifest original = manifest_of<Wallet<Original>>({sample});
  std::vector<std::byte> bytes = original.encode();
  for (std::size_t i = 0; i < bytes.size(); ++i) {
    const auto truncated = Manifest::decode(std::span(bytes).first(i));
    REQUIRE((!truncated || !compare(original, *truncated).empty()));
    bytes[i] ^= std::byte{0x40};
    const auto flipped = Manifest::decode(bytes);
    REQUIRE((!flipped || !compare(original, *flipped).empty()));
    bytes[i] ^= std::byte{0x40};
  }
}

TEST_CASE("a schema with 64-bit offsets is rejected with the name of the field") {
  flatbuffers::Parser parser;
  REQUIRE(parser.Parse("attribute offset64; namespace app; table File { data:[ubyte] (offset64); }"));
  parser.Serialize();
  const auto added =
      fbs::MessageTypes().add(std::as_bytes(std::span(parser.builder_.GetBufferPointer(), parser.builder_.GetSize())));
  REQUIRE_FALSE(added.has_value());
  CHECK(added.error().starts_with("app.File.data uses 64-bit offsets"));
}

struct Wide {
  std::int64_t first, second;
  Vector<std::int64_t> third, fourth;
};
struct Narrow {
  std::int32_t first, second;
  Vector<std::int32_t> third, fourth;
};

TEST_CASE("a plan names each field that cannot be converted, even if their types are equal") {
  const std::vector<ActorType> actors{actor_type<Wallet<Narrow>>};
  const UpgradePlan plan = plan_upgrade(manifest_of<Wallet<Wide>>(), Application(actors, compile({})));
  for (const char* const field : {"money.first", "money.second", "money.third[]", "money.fourth[]"})
    CHECK(plan.text().contains(std::string(field) + " cannot be converted"));
}

struct Hooked {
  std::int64_t balance;
  void migrate(From<1>, StateView) {}
};
struct Upgraded {
  static constexpr auto name = "shop.Upgraded";
  using Accepts = lockstep::Accepts<Bump>;
  Hooked money;
  void on(const Bump&, Context&) {}
  void upgraded(From<1>, Context&) {}
};

TEST_CASE("a plan lists each hook that will not run, and the release in which it did") {
  const auto idle_hooks = [](const Application& old, std::uint32_t from) {
    return plan_upgrade(old.as_release(from).manifest(), application<Other, Upgraded>().as_release(from + 1))
        .idle_hooks;
  };
  CHECK(idle_hooks(application<Other, Upgraded>(), 1).empty());

  const Changes earlier = idle_hooks(application<Other, Upgraded>(), 3);
  REQUIRE(earlier.size() == 2);
  CHECK(earlier[0].contains(
      "money has a migrate() hook for From<1>, which will not run: it ran in the upgrade to release 2"));
  CHECK(earlier[1].contains("upgraded() for From<1>, which will not run: it ran in the upgrade to release 2"));

  const Changes of_new_actor = idle_hooks(application<Other>(), 1);
  REQUIRE(of_new_actor.size() == 2);
  CHECK(of_new_actor[0].ends_with("no old value becomes that struct"));
  CHECK(of_new_actor[1].ends_with("the actor type is new"));
}

TEST_CASE("the name of an actor type may lack its namespace") {
  const Manifest manifest = manifest_of<Other, Upgraded>();
  for (const char* const name : {"Upgraded", "shop.Upgraded"})
    CHECK(manifest.match_actor_types(name) == std::set{name_id("shop.Upgraded")});
  CHECK(manifest.match_actor_types("graded").empty());
}

}  // namespace lockstep::manifest_test
