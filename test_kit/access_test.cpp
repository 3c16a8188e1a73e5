// SPDX-License-Identifier: Apache-2.0
#include "lockstep/access.hpp"

#include <doctest/doctest.h>

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "actors/src/state/upgrade_plan.hpp"
#include "base/text.hpp"
#include "lockstep/group_link.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::access_test {

using namespace testing;

constexpr Principal alice = first_user + 1;
constexpr Principal bob = first_user + 2;

template <class Accepted, class Streams>
struct Safe {
  static constexpr auto name = "safe";
  using Accepts = Accepted;
  using PublicStreams = Streams;

  std::int64_t direct_deposits = 0;
  Stream<256, Count> audit, statement;

  void on(const Deposit&, Context& cx) {
    direct_deposits += cx.is_from_client() ? 1 : 0;
    cx.reply<Count>(direct_deposits);
  }
  void on(const Withdraw& m, Transaction& tx) {
    if (const Count* const count = tx.invoke<Deposit, Count>(ref<Safe>(m.account()), 0U, 0)) tx.reply<Count>(*count);
  }
  void on(const Look&, Query& q) const { q.reply<Count>(direct_deposits); }
};

using Guarded =
    Safe<Accepts<Deposit, ForOwner<Withdraw>, ForUsers<Look>>, PublicStreams<"audit", for_owner("statement")>>;
using Changed = Safe<Accepts<ForUsers<Deposit>, Withdraw, ForUsers<Look>>,
                     PublicStreams<for_users("audit"), for_owner("statement")>>;

TEST_CASE("TestKit rejects what a node would, and the rules do not apply between actors") {
  TestKit<Guarded> kit;
  kit.act_as(alice);
  kit.send<Deposit>(ref<Guarded>(alice), 0U, 0);
  kit.expect_forbidden();
  kit.send<Withdraw>(ref<Guarded>(bob), 0U, 0);
  kit.expect_forbidden();
  CHECK_THROWS_AS(static_cast<void>(kit.state(ref<Guarded>(alice))), TestFailure);

  kit.send<Withdraw>(ref<Guarded>(alice), bob, 0);
  kit.expect<Count>([](const Count& m) { return m.value() == 0; });
  kit.query<Look>(ref<Guarded>(bob), 0U);
  kit.expect<Count>();
  CHECK_NOTHROW(static_cast<void>(kit.events(ref<Guarded>(alice), "statement")));
  CHECK_THROWS_AS(static_cast<void>(kit.events(ref<Guarded>(bob), "statement")), TestFailure);
  CHECK_THROWS_AS(static_cast<void>(kit.events(ref<Guarded>(alice), "audit")), TestFailure);

  kit.act_as(7);
  kit.send<Deposit>(ref<Guarded>(bob), 0U, 0);
  CHECK_THROWS_WITH(kit.expect_forbidden(), doctest::Contains("expected the error forbidden"));
  CHECK(kit.state(ref<Guarded>(bob))["direct_deposits"].as<std::int64_t>() == 1);
}

TEST_CASE("the plan of an upgrade lists each change of access, and warns of a loss") {
  const UpgradePlan plan = plan_upgrade(application<Guarded>().manifest(), application<Changed>().as_release(2));
  CHECK(plan.is_compatible());
  std::vector<std::string> changes = plan.changes;
  std::erase_if(changes, [](const std::string& change) { return !change.starts_with("actor "); });
  CHECK(changes ==
        std::vector<std::string>{
            "actor safe: message lockstep.testing.Withdraw is open to services, instead of services and the owner"});
  CHECK(plan.wider_access ==
        std::vector<std::string>{
            "actor safe: message lockstep.testing.Deposit is open to services and all users, instead of services",
            "actor safe: stream audit is open to services and all users, instead of services"});
  REQUIRE(plan.warnings.size() == 3);
  CHECK(plan.warnings[0] == "wider access: " + plan.wider_access[0]);
  CHECK(plan.warnings[2].contains("lose access to message lockstep.testing.Withdraw;"));
}

/// The declarations of a Box. Each of the structs that derive from it changes some of them.
struct Closed {
  static constexpr auto name = "box";
  static constexpr bool look_is_query = true;
  using Accepts = lockstep::Accepts<Deposit>;
  using Receives = lockstep::Receives<Withdraw>;
  using Creates = lockstep::Creates<Deposit>;
  using Keys = lockstep::Keys<0, UINT64_MAX>;
  using PublicStreams = lockstep::PublicStreams<"feed">;
  using Renames = lockstep::Renames<>;
  using Retires = lockstep::Retires<>;
};
struct ToOwner : Closed {
  using Accepts = lockstep::Accepts<ForOwner<Deposit>>;
};
struct ToUsers : Closed {
  using Accepts = lockstep::Accepts<ForUsers<Deposit>>;
};
struct InternalToServices : Closed {
  using Accepts = lockstep::Accepts<Deposit, Withdraw>;
  using Receives = lockstep::Receives<>;
};
struct QueryToServices : Closed {
  using Accepts = lockstep::Accepts<Deposit, Look>;
};
struct QueryToUsers : Closed {
  using Accepts = lockstep::Accepts<Deposit, ForUsers<Look>>;
};
struct RequestToUsers : QueryToUsers {
  static constexpr bool look_is_query = false;
  using Retires = lockstep::Retires<"lockstep.testing.Look">;
};
struct CreatedByUsers : RequestToUsers {
  using Creates = lockstep::Creates<Deposit, Look>;
};
struct FeedToUsers : Closed {
  using PublicStreams = lockstep::PublicStreams<for_users("feed")>;
};
struct SecretsToServices : Closed {
  using PublicStreams = lockstep::PublicStreams<"feed", "secrets">;
};
template <class Base, class Rule>
struct Keyed : Base {
  using Keys = Rule;
};
template <class Base>
struct Renamed : Base {
  static constexpr auto name = "chest";
  using Renames = lockstep::Renames<"box", "chest">;
};
template <class Base>
struct Other : Base {
  static constexpr auto name = "other";
};

template <class D>
struct Box {
  static constexpr auto name = D::name;
  using Accepts = D::Accepts;
  using Receives = D::Receives;
  using Creates = D::Creates;
  using Keys = D::Keys;
  using PublicStreams = D::PublicStreams;
  using Renames = D::Renames;
  using Retires = D::Retires;

  Stream<256, Count> feed, secrets;

  void on(const Deposit&, Context&) {}
  void on(const Withdraw&, Context&) {}
  void on(const Look&, Query&) const
    requires(Accepts::template contains<Look> && D::look_is_query)
  {}
  void on(const Look&, Context&)
    requires(!D::look_is_query)
  {}
};

/// A closed Box whose may_read() takes a Subject.
template <class Subject>
struct CheckedBox {
  static constexpr auto name = "box";
  using Accepts = lockstep::Accepts<Deposit>;
  using PublicStreams = lockstep::PublicStreams<"feed">;

  Stream<256, Count> feed, secrets;

  void on(const Deposit&, Context&) {}
  bool may_read(Subject, const Query&) const { return false; }
};

/// A closed Box whose stream `kept` has become `news`.
template <detail::NameLiteral kept, detail::NameLiteral retired, auto declaration>
struct NewsBox {
  static constexpr auto name = "box";
  using Accepts = lockstep::Accepts<Deposit>;
  using PublicStreams = lockstep::PublicStreams<declaration>;
  using Renames = lockstep::Renames<kept, "news">;
  using Retires = lockstep::Retires<retired>;

  Stream<256, Count> news;

  void on(const Deposit&, Context&) {}
};

template <class... Declarations>
const Application* boxes() {
  return &application<Box<Declarations>...>();
}

template <class Declarations, Principal relay, class Request>
const Application* linked_box() {
  return &application<Box<Declarations>, GroupLink<relay, 4096, Call<Request, Count>>>();
}

TEST_CASE("the plan of an upgrade names each way to widen access, and nothing else") {
  using Few = Keys<0, 9>;
  using FeedAsNews = NewsBox<"feed", "secrets", for_users("news")>;
  using SecretsAsNews = NewsBox<"secrets", "feed", detail::PublicStream("news")>;
  const Application* const checked_stream = &application<CheckedBox<std::string_view>>();
  const Application* const checked_events = &application<CheckedBox<const Count&>>();
  const struct {
    const Application* before;
    const Application* after;
    std::string widening;  // Empty if the change needs no confirmation.
  } changes[] = {
      {boxes<Closed>(), boxes<ToOwner>(), "Deposit is open to services and the owner, instead of services"},
      {boxes<Closed>(), boxes<ToUsers>(), "Deposit is open to services and all users, instead of services"},
      {boxes<ToOwner>(), boxes<ToUsers>(), "all users, instead of services and the owner"},
      {boxes<ToUsers>(), boxes<ToOwner>(), ""},
      {boxes<ToUsers>(), boxes<ToUsers>(), ""},
      {boxes<Closed>(), boxes<InternalToServices>(), "Withdraw is open to services, instead of no client"},
      {boxes<Closed>(), boxes<QueryToServices>(), ""},
      {boxes<Closed>(), boxes<QueryToUsers>(), "Look is open to services and all users, instead of no client"},
      {boxes<QueryToUsers>(), boxes<RequestToUsers>(), "Look was a query"},
      {boxes<RequestToUsers>(), boxes<CreatedByUsers>(), "Look now lets users create actors"},
      {boxes<CreatedByUsers>(), boxes<RequestToUsers>(), ""},
      {boxes<Closed>(), boxes<Closed, Other<Closed>>(), ""},
      {boxes<Closed>(), boxes<Closed, Other<ToUsers>>(), "actor other: message lockstep.testing.Deposit is open"},
      {boxes<Closed>(), boxes<FeedToUsers>(), "stream feed is open to services and all users"},
      {boxes<Closed>(), boxes<SecretsToServices>(), "stream secrets is open to services, instead of no client"},
      {boxes<Closed>(), &application<SecretsAsNews>(), "stream news is open to services, instead of no client"},
      {checked_stream, boxes<Closed>(), "may_read() no longer checks the stream feed"},
      {checked_stream, checked_events, "may_read() no longer checks the stream feed"},
      {checked_events, boxes<Closed>(), "may_read() no longer checks the events of feed"},
      {boxes<Closed>(), checked_stream, ""},
      {boxes<Keyed<ToUsers, Few>>(), boxes<ToUsers>(), "instead of an integer from 0 to 9"},
      {boxes<ToUsers>(), boxes<Keyed<ToUsers, Few>>(), ""},
      {boxes<Keyed<Closed, Few>>(), boxes<Closed>(), ""},
      {boxes<Keyed<ToUsers, UuidKeys>>(), boxes<Keyed<ToUsers, StringKeys<>>>(), "the key that a user names"},
      {boxes<Keyed<ToUsers, StringKeys<>>>(), boxes<Keyed<ToUsers, UuidKeys>>(), ""},
      {boxes<ToUsers>(), boxes<Renamed<ToUsers>>(), ""},
      {checked_stream, boxes<Renamed<Closed>>(), "actor chest: may_read() no longer checks"},
      {boxes<FeedToUsers>(), &application<FeedAsNews>(), ""},
      {checked_stream, &application<FeedAsNews>(), "may_read() no longer checks the stream news"},
      {boxes<Closed>(), linked_box<Closed, 9, Withdraw>(), "other groups can now call it with lockstep.testing.With"},
      {boxes<Closed>(), linked_box<Closed, 9, Look>(), ""},
      {linked_box<Closed, 9, Look>(), linked_box<QueryToServices, 9, Look>(), "other groups can now call it"},
      {linked_box<Closed, 9, Withdraw>(), linked_box<Closed, 8, Withdraw>(), "accepts the principal 8, instead of 9"},
      {linked_box<Closed, 9, Withdraw>(), linked_box<Closed, 9, Withdraw>(), ""}};

  for (const auto& [before, after, widening] : changes) {
    const UpgradePlan plan = plan_upgrade(before->manifest(), after->as_release(2));
    CAPTURE(widening);
    CAPTURE(plan.text());
    CHECK(plan.is_compatible());
    CHECK(plan.wider_access.empty() == widening.empty());
    CHECK(join(plan.wider_access, "\n").contains(widening));
  }
}

}  // namespace lockstep::access_test
