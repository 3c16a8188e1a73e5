# SPDX-License-Identifier: Apache-2.0
"""Checks the SDK's compile-time errors. Each case has a wrong and a right version: «wrong|right»."""

import re
import subprocess

import pytest

from programs import build, compiler, root

PRELUDE = """#include <lockstep/actor.hpp>
#include <lockstep/application.hpp>
#include <lockstep/test_kit.hpp>
#include <map>
#include "test_messages_generated.h"
using namespace lockstep;
using namespace lockstep::testing;
"""
NAME, ACCEPTS, HANDLER = (
    'static constexpr auto name = "bank";',
    "using Accepts = lockstep::Accepts<Deposit>;",
    "void on(const Deposit&, Context&) {}",
)
FEED = f"{NAME} {ACCEPTS} {HANDLER} Stream<4096, Balance> feed;"
POINTER = "contains a pointer, .* a key, an index or a lockstep::Pool handle"


def state(fields, before=""):
    return f"{before} struct Bank {{ std::uint64_t total = 0; {fields} }}; static_assert(check_state<Bank>());"


def actor(body):
    return f"struct Bank {{ {body} }}; static_assert(actor_type<Bank>.id != 0);"


def hinted(container, getters):
    return actor(f"""{NAME} {ACCEPTS} {HANDLER} {container} accounts;
                     using Prefetches = lockstep::Prefetches<Prefetch<&Bank::accounts, {getters}>>;""")


def hosted(right, wrong=""):
    """Returns an actor with a hosted class. The wrong version replaces the first `right` by `wrong`."""
    source = """struct Form { int total = 0; }; struct Step { FixedString<8> text; };
        struct Engine {
          using Saved = Form; using Changes = lockstep::Changes<Step, Deposit>;
          explicit Engine(const Form&); void save(Form&) const; void apply(const Step&); void apply(const Deposit&);
          std::uint64_t checksum() const; static constexpr int changes_per_save = 1;
        };"""
    source += actor(
        f"{NAME} {ACCEPTS} Hosted<Engine> engine; void on(const Deposit& m, Context& cx) {{ engine.apply(cx, m); }}"
    )
    assert right in source
    return source.replace(right, f"«{wrong}|{right}»", 1)


STREAM_HOOK = "bool may_read(std::string_view, const Query&) const { return false; }"
EVENT_HOOK = "bool may_read(const Balance&, const Query&) const { return true; }"
CASES = {
    "owner_without_keys": (
        "Keys exclude all such keys",
        actor(
            f"{NAME} {HANDLER} using Keys = lockstep::Keys<0, 9>; using Accepts = lockstep::Accepts<«ForOwner|ForUsers»<Deposit>>;"
        ),
    ),
    "two_kinds_of_access": (
        "the message .*Deposit is listed twice",
        actor(f"{NAME} {HANDLER} using Accepts = lockstep::Accepts<«Deposit, |»ForUsers<Deposit>>;"),
    ),
    "sum_of_doubles": (
        "would drift",
        actor(
            f'{NAME} {ACCEPTS} {HANDLER} «double|long» total; using Metrics = lockstep::Metrics<Sum<"total", &Bank::total>>;'
        ),
    ),
    "metric_name": (
        "only letters, digits and underscores",
        actor(
            f'{NAME} {ACCEPTS} {HANDLER} long total; using Metrics = lockstep::Metrics<Sum<"bank«.|_»total", &Bank::total>>;'
        ),
    ),
    "private_stream_hook": ("would never be called", actor(f"{FEED} {EVENT_HOOK} «private:|» {STREAM_HOOK}")),
    "private_event_hook": ("would never be called", actor(f"{FEED} {STREAM_HOOK} «private:|» {EVENT_HOOK}")),
    "private_start": ("Bank::start.. would never be called", actor(f"{FEED} «private:|» void start(Context&) {{}}")),
    "private_keys": ("Keys would be ignored", actor(f"{FEED} «private:|» using Keys = lockstep::Keys<0, 1>;")),
    "exemption_without_reason": (
        "an exemption of Bank has no reason",
        actor(FEED + 'static constexpr Exemption exemptions[] = {allow_library("z", "«|it is pinned»")};'),
    ),
    "private_invariants": (
        "is private",
        actor(
            f"{FEED} void invariants(Invariants&) const {{}} «private:|» static void invariants(GlobalInvariants&) {{}}"
        ),
    ),
    "mutable_invariants": (
        "invariants",
        actor(f"{NAME} {ACCEPTS} {HANDLER} void invariants(Invariants&) «|const» {{}}"),
    ),
    "bit_field": ("contains a bit-field .* use whole integers", state("std::uint8_t flags«: 3|» = 0;")),
    "unknown_index": (
        "needs a Table of Seat that declares exactly one index with the name prize",
        """struct Seat { int number; int price; };
                         auto cheapest(const Table<&Seat::number, Index<"price", &Seat::price>>& seats) { return seats.by<«"prize"|"price"»>(); }""",
    ),
    "primary_key_not_first": (
        "must be the first members of the row",
        """struct Seat { int «price; int row; int number|row; int number; int price»; };
                         Table<primary_key<&Seat::row, &Seat::number>> seats();
                         bool is_taken() { return seats().contains({1, 2}); }""",
    ),
    "primary_key_with_string": (
        "each member of a primary_key<> must be",
        """struct Seat { «String|FixedString<2>» row; int number; };
                         Table<primary_key<&Seat::row, &Seat::number>> seats();
                         bool is_empty() { return seats().empty(); }""",
    ),
    "long_fixed_string": ("use lockstep::String for a longer text", state("FixedString<«256|255»> note;")),
    "long_double": ("long double, .* use lockstep::Fixed", state("«std::uint64_t zero = 0; long double rate = 0;|»")),
    "plain_char": ("plain char .* use std::int8_t or std::uint8_t", state("«char currency[8] = {};|»")),
    "pointer": (f"the field Bank::best {POINTER}", state("«const std::uint64_t* best = nullptr;|»")),
    # Even a local container allocates in the actor's replicated memory.
    "pointer_on_stack": (POINTER, "void handler() { Vector<«const std::uint64_t*|std::uint64_t»> places; }"),
    "reference": (
        "contains a reference, .* a key, an index or a lockstep::Pool handle",
        state("«std::uint64_t& best;|»"),
    ),
    "virtual": ("virtual functions, .* use an enum field and a switch", state("«virtual ~Bank() = default;|»")),
    "std_container": (
        "std container, .* use lockstep::Vector, String, Map",
        state("«std::map<std::uint64_t, std::int64_t> accounts;|»"),
    ),
    "opaque_class": (
        "class with constructors or private fields, .* make it a plain aggregate",
        state("«Money fees;|»", "class Money { public: Money() = default; private: std::int64_t cents_ = 0; };"),
    ),
    "base_class": (
        "base class, .* make the base a field",
        """struct Totals { std::uint64_t total = 0; };
                      struct Bank «: Totals {|{ Totals totals;» std::uint64_t rejected = 0; };
                      static_assert(check_state<Bank>());""",
    ),
    "union": (
        "contains a union, .* use an enum and separate fields",
        state("«Word word = {};|»", "union Word { std::uint64_t word; std::uint8_t bytes[8]; };"),
    ),
    "too_many_fields": (
        "more than 32 fields .* group them into nested structs",
        state("".join(f"std::uint64_t field_{i};" for i in range(31)) + "«std::uint64_t last;|»"),
    ),
    "missing_handler": (
        r"Bank lists .*Withdraw, but has no handler for it; add a public `void on\(const .*Withdraw&",
        actor(f"""{NAME} using Accepts = lockstep::Accepts<Deposit, Withdraw>; {HANDLER}
                                  «|void on(const Withdraw&, Context&) {{}}»"""),
    ),
    "query_without_const": (
        "the query handler of Bank for .*GetBalance lacks `const`",
        actor(f"""{NAME} using Accepts = lockstep::Accepts<GetBalance>;
                  void on(const GetBalance&, Query&) «|const» {{}}"""),
    ),
    "handler_with_result": (
        "the handler of Bank for .*Deposit returns a value",
        actor(f"{NAME} {ACCEPTS} «int|void» on(const Deposit&, Context&) {{ throw 1; }}"),
    ),
    "unlisted_handler": (
        "Bank has a handler for .*Withdraw, but does not list it; add it to Accepts",
        actor(f"{NAME} {ACCEPTS} {HANDLER} «void on(const Withdraw&, auto&) {{}}|»"),
    ),
    "unlisted_queries": (
        "Bank has a handler for .*(Look|Count), but does not list it",
        actor(f"""{NAME} {ACCEPTS} auto on(const auto& m, Context&) {{ static_cast<void>(m.amount()); }}
                  «void on(const Look&, Query&) const {{}} void on(Count, Query&) const {{}}|»"""),
    ),
    "unlisted_answer": (
        "Bank has answered.. or failed.. for .*Withdraw, which it cannot call",
        actor(f"{NAME} {ACCEPTS} {HANDLER} «void answered(const Withdraw&, const Balance&, Context&) {{}}|»"),
    ),
    "unlisted_failure": (
        "Bank has answered.. or failed.. for .*Withdraw, which it cannot call",
        actor(f"{NAME} {ACCEPTS} {HANDLER} «void failed(const Withdraw&, TrapKind, Context&) {{}}|»"),
    ),
    "missing_argument": (
        "Balance gets no argument for the field `amount:int64`",
        "void reply(Context& cx) { cx.reply<Balance>(1U«|, 2»); }",
    ),
    "extra_argument": (
        "Balance gets more arguments than it has fields; .* account:uint64, amount:int64",
        "void reply(Query& q) { q.reply<Balance>(1U, 2«, 3|»); }",
    ),
    "narrowing_argument": (
        "the field `rate_ppm:uint32` of .*Accrue cannot take an argument of type .*long",
        "void reply(Context& cx, «long|int» rate) { cx.reply<Accrue>(rate); }",
    ),
    "misspelt_field": (
        "compare the spelling, order and type of each named field",
        "void reply(Context& cx) { cx.reply<Balance>({.«amuont|amount» = 1}); }",
    ),
    "misspelt_field_of_table": ("compare the spelling", "auto leg() { return table<Leg>({.«amuont|amount» = 1}); }"),
    "std_string_in_row": (
        "the field Row::title in Bank contains a std container",
        "struct Row { int id; «std::string|String» title; };"
        + actor(f"{NAME} {ACCEPTS} Table<&Row::id> rows; void on(const Deposit&, Context&) {{ rows.insert({{}}); }}"),
    ),
    "copied_row": (
        r"cannot be copied implicitly; .* clone\(\)|field 'title' has a deleted copy",
        "struct Row { int id; String title; }; int id(const Row& a) { const Row«|&» b = a; return b.id; }",
    ),
    "copied_map": (r"clone\(\)|implicitly-deleted", "auto copy(const Map<int, int>& map) { return map«|.clone()»; }"),
    "query_and_handler": (
        "Bank has both a handler and a query handler for .*Deposit; .* use a separate message type for the query",
        actor(f"{NAME} {ACCEPTS} void on(const Deposit&, Query&) const {{}} «{HANDLER}|»"),
    ),
    "wrong_argument": (
        "the field `amount:int64` of .*Balance cannot take an argument of type .*char",
        actor(f"""{NAME} {ACCEPTS}
                           void on(const Deposit& m, Context& cx) {{ cx.reply<Balance>(m.account(), «"all"|m.amount()»); }}"""),
    ),
    "unknown_field": (
        "amuont",
        actor(f"""{NAME} {ACCEPTS}
                           void on(const Deposit& m, Context& cx) {{ cx.reply<Balance>(Fields<Balance>{{.«amuont|amount» = m.amount()}}); }}"""),
    ),
    "swapped_fields": (
        "designator order for field .*account",
        actor(f"""{NAME} {ACCEPTS}
                           void on(const Deposit&, Context& cx) {{ cx.reply<Balance>({{«.amount = 1, .account = 2|.account = 2»}}); }}"""),
    ),
    "temporary_in_table": (
        "named field of table.. cannot hold a temporary string",
        'auto step() { return table<Do>({.text = «std::string("a")|"a"»}); }',
    ),
    "reply_to_unlisted": (
        "Bank has a ReplyTo for .*Balance, which is not listed in Accepts",
        actor(f"{NAME} {ACCEPTS} {HANDLER} using Replies = lockstep::Replies<ReplyTo<«Balance|Deposit», void>>;"),
    ),
    "not_received": (
        "the target Bank does not list .*Withdraw in Receives; add it there",
        actor(f"""{NAME} {ACCEPTS} using Sends = lockstep::Sends<Deposit, Withdraw>;
                         void on(const Deposit& m, Context& cx) {{ cx.send<«Withdraw|Deposit»>(ref<Bank>(1), 1U, m.amount()); }}"""),
    ),
    "string_for_integer_key": (
        "has integer keys; pass a number to ref",
        actor(f"{NAME} {ACCEPTS} {HANDLER}") + 'auto at = ref<Bank>(«"one"|1»).address();',
    ),
    "capturing_reader": (
        "must not capture; pass plain values",
        actor(f"{NAME} {ACCEPTS} {HANDLER}")
        + "auto peek(GlobalQuery& q, int n) { return q.read(ref<Bank>(1), [«n|»](const Bank&, int m) { return m«+ n|»; }, n); }",
    ),
    "not_listable": (
        "add `static constexpr bool listable",
        actor(f"{NAME} {ACCEPTS} {HANDLER} «|static constexpr bool listable = true;»")
        + "auto all(GlobalQuery& q) { return q.list<Bank>(); }",
    ),
    "not_a_message": (
        "Plain is in a message list, but is not a message; list tables or structs that lockstep-flatc generated",
        "struct Plain {}; Receives<Deposit«, Plain|»> list;",
    ),
    "duplicate_message": (
        "Deposit is listed twice; list it once",
        actor(f"{NAME} using Accepts = lockstep::Accepts<Deposit«, Deposit|»>; {HANDLER}"),
    ),
    "duplicate_actor": (
        "(Bank|Vault) has the same name, first name or name hash as another actor type; rename one of them",
        f"""struct Bank {{ {NAME} {ACCEPTS} {HANDLER} }};
                            struct Vault {{ static constexpr auto name = «"bank"|"vault"»; {ACCEPTS} {HANDLER} }};
                            const Application& app = application<Bank, Vault>();""",
    ),
    "in_both_lists": (
        "Bank lists .*Deposit in both Accepts and Receives; keep it in Accepts if",
        actor(f"{NAME} {ACCEPTS} {HANDLER} «using Receives = lockstep::Receives<Deposit>;|»"),
    ),
    "not_accepted": (
        "Bank does not list .*Deposit in Accepts, so clients cannot send it",
        f"""struct Bank {{ {NAME} «using Receives = lockstep::Receives<Deposit>;|{ACCEPTS}» {HANDLER} }};
                         void deposit(TestKit<Bank>& kit) {{ kit.send<Deposit>(ref<Bank>(1), 1U, 1); }}""",
    ),
    "creates_unlisted": (
        "Bank lists .*Withdraw in Creates; list only messages from Accepts or Receives",
        actor(f"{NAME} {ACCEPTS} {HANDLER} «using Creates = lockstep::Creates<Withdraw>;|»"),
    ),
    "call_without_failed": (
        "Bank has no handler for the failure of its Call of .*Deposit; .* `void failed",
        actor(f"""{NAME} {ACCEPTS} {HANDLER} using Calls = lockstep::Calls<Call<Deposit, Balance>>;
                                      void answered(const Deposit&, const Balance&, Context&) {{}}
                                      «|void failed(const Deposit&, TrapKind, Context&) {{}}»"""),
    ),
    "may_read_not_const": (
        r"may_read\(\) would never be called; declare it as public",
        actor(f"{FEED} bool may_read(const Balance&, const Query&) «|const» {{ return false; }}"),
    ),
    "unknown_public_stream": (
        "PublicStreams lists .* not a stream field",
        actor(f'{FEED} using PublicStreams = lockstep::PublicStreams<«"fede"|"feed"»>;'),
    ),
    "prefetch_without_key": (
        "Prefetch needs a field and a getter",
        actor(f"""{NAME} {ACCEPTS} {HANDLER} Map<std::uint64_t, std::int64_t> accounts;
                                 using Prefetches = lockstep::Prefetches<Prefetch<«|&Bank::accounts, »&Deposit::account>>;"""),
    ),
    "prefetch_of_vector": (
        "must be a Map, a HashMap or a Table",
        hinted("«Vector<int>|HashMap<std::uint64_t, int>»", "&Deposit::account"),
    ),
    "prefetch_key_type": (
        "do not give the container's key",
        hinted("Map<«String|std::uint64_t», int>", "&Deposit::account"),
    ),
    "prefetch_key_part": (
        "one getter for each field of the key",
        "struct Key { std::uint64_t a; std::int64_t b; auto operator<=>(const Key&) const = default; };"
        + hinted("Map<Key, int>", "&Deposit::account«|, &Deposit::amount»"),
    ),
    "prefetch_nested_text": (
        "a string that is a direct field of the key",
        """struct Note { FixedString<8> text; auto operator<=>(const Note&) const = default; };
           struct Key { «Note|FixedString<8>» note; auto operator<=>(const Key&) const = default; };"""
        + hinted("Map<Key, int>", "&Deposit::memo").replace("Deposit", "Order"),
    ),
    "prefetch_unhandled": (
        "not in Accepts or Receives",
        hinted("Map<std::uint64_t, int>", "&«Withdraw|Deposit»::account"),
    ),
    "lookahead_without_key": (
        "and then the functions that give its keys",
        """void walk(const Order& m, const Map<std::uint64_t, int>& accounts) {
             static_cast<void>(prefetched(*m.legs(), accounts«|, &Leg::account»)); }""",
    ),
    "lookahead_key_type": (
        "must return the container's key",
        """int walk(const Order& m, const Map<std::uint64_t, int>& accounts) {
             for (auto* leg : prefetched(*m.legs(), accounts, &Leg::«amount|account»)) return accounts.at(leg->account());
             return 0; }""",
    ),
    "invoked_query": (
        "invoke.. cannot run the query .*GetBalance of Bank",
        actor(f"""{NAME} using Accepts = lockstep::Accepts<Deposit, GetBalance>; void on(const GetBalance&, Query&) const {{}}
                          void on(const Deposit&, Transaction& tx) {{ tx.invoke<«GetBalance|Deposit»>(ref<Bank>(1), {{}}); }}"""),
    ),
    "actor_index_field": (
        "a field in an actor's Indexes must be an integer",
        actor(
            f'{NAME} {ACCEPTS} {HANDLER} «Array<int, 2>|String» best; using Indexes = lockstep::Indexes<Index<"best", &Bank::best>>;'
        ),
    ),
    "unknown_actor_index": (
        "the Indexes of Bank have no index with the name bets",
        actor(f"""{NAME} {ACCEPTS} int best; using Indexes = lockstep::Indexes<Index<"best", &Bank::best>>;
                                void on(const Deposit&, GlobalQuery& q) const {{ std::ignore = q.by<Bank, «"bets"|"best"»>(); }}"""),
    ),
    "hosted_saved": ("needs a saved form", hosted("using Saved = Form;")),
    "hosted_changes": ("must list its changes", hosted("using Changes", "using Other")),
    "hosted_constructor": ("needs a public constructor", hosted("const Form&", "Form&")),
    "hosted_save_by_value": ("needs a public `void save", hosted("save(Form&)", "save(Form)")),
    "hosted_apply": ("a type in Changes has no apply", hosted("void apply(const Step&);")),
    "hosted_unlisted_change": ("does not list this change", hosted(", Deposit")),
    "hosted_many_changes": ("at most 256 types", hosted("Step, ", "Step, " * 256)),
    "hosted_change_with_string": ("make it a message of the schema", hosted("FixedString<8>", "String")),
    "hosted_checksum": ("checksum.. would never be called", hosted("checksum() const", "checksum()")),
    "hosted_without_result": (
        r"an apply\(\) returns nothing.* checksum\(\) .*generated IDs",
        hosted("std::uint64_t checksum() const;").replace("void apply(const Step&)", "int apply(const Step&)"),
    ),
    "hosted_with_only_an_error": (
        r"an apply\(\) returns nothing",
        hosted("std::uint64_t checksum() const;").replace("void apply", "std::expected<void, int> apply"),
    ),
    "decimal_times_double": ("would drop the fraction", "auto share = Fixed<2>::of(1) * «1.5|2»;"),
    "decimal_of_double": ("would drop the fraction", "auto price = Fixed<2>::of(«19.99|19»);"),
    "ratio_of_doubles": (
        "would drop the fraction",
        "auto share = Fixed<2>::of(1).times_ratio(«1.0835|1», 1, Rounding::floor);",
    ),
    "hosted_pointer_result": (
        "cannot be hashed",
        hosted("std::uint64_t checksum() const;").replace("void apply", "int* apply"),
    ),
    "hosted_exact_save": (
        "an exact save is verified with checksum",
        hosted("std::uint64_t checksum() const;", "static constexpr auto save_mode = SaveMode::exact;").replace(
            "void apply", "int apply"
        ),
    ),
    "hosted_save_mode": ("save_mode would be ignored", hosted("changes_per_save", "save_mode")),
    "hosted_undo": ("undo.. would never be called", hosted("static", "void undo(); static")),
    "hosted_private_period": ("changes_per_save would be ignored", hosted("static", "private: static")),
    "hosted_zero_period": ("must be at least 1", hosted("save = 1", "save = 0")),
    "hosted_reserved_name": ("named unsaved_changes", hosted("total", "unsaved_changes")),
    "hosted_in_container": (
        "use one actor for each object",
        hosted("engine;", "engine; Array<Hosted<Engine>, 2> all;"),
    ),
    "no_name": (
        "actor type Bank has no name; add `static constexpr auto name",
        f"struct Bank {{ «|{NAME}» {ACCEPTS} {HANDLER} }}; constexpr ActorType type = actor_type<Bank>;",
    ),
}

# The first error of these cases is the compiler's own.
REPORTED_BY_THE_COMPILER = {"unknown_field", "swapped_fields", "copied_row", "copied_map"}


@pytest.fixture(scope="module")
def compile_source(module_work):
    command = [
        *compiler.split(),
        "-std=c++23",
        "-fsigned-char",
        *(["-ferror-limit=0"] if "clang" in compiler else ["-fno-delete-null-pointer-checks"]),  # As in gcc.specs.
        f"-I{root}/base/include",
        f"-I{root}/actors",
        f"-I{build}/actors",
    ]
    header = f"{module_work}/prelude.hpp"
    with open(header, "w") as file:
        file.write(PRELUDE)
    subprocess.run([*command, "-c", header, "-o", f"{header}.gch"], check=True)
    return lambda source: subprocess.run(
        [*command, "-include", header, "-fsyntax-only", "-xc++", "-"], input=source, capture_output=True, text=True
    )


def version(source, is_wrong):
    return re.sub(r"«(.*?)\|(.*?)»", r"\1" if is_wrong else r"\2", source)


def test_right_versions_compile(compile_source):
    done = compile_source(
        "".join(f"namespace {name}_case {{ {version(source, False)} }}\n" for name, (_, source) in CASES.items())
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("name", CASES)
def test_first_error_names_the_remedy(compile_source, name):
    message, source = CASES[name]
    done = compile_source(version(source, True))
    assert done.returncode != 0
    if name in REPORTED_BY_THE_COMPILER:
        assert re.search(message, done.stderr), done.stderr
    else:
        first_error = re.search("error: .*", done.stderr)[0]
        assert "lockstep: " in first_error and re.search(message, first_error), done.stderr


def test_misspelt_field_lists_the_fields(compile_source):
    assert "account:uint64, amount:int64" in compile_source(version(CASES["misspelt_field"][1], True)).stderr


# The fields of a struct, and a part of the one message that each must cause.
FAULTY_FIELDS = {
    "std::string a;": "a std::string .* lockstep::Hosted<T>",
    "std::array<std::vector<int>, 2> a;": "std container",
    "std::optional<int> a;": "use lockstep::Optional",
    "std::variant<int, long> a;": "std::variant",
    "std::expected<int, int> a;": "std::expected",
    "std::pair<int, int> a;": "use a struct with named fields",
    "std::tuple<int, long> a;": "use a struct with named fields",
    "std::string_view a;": "holds an address",
    "std::span<int> a;": "holds an address",
    "std::unique_ptr<int> a;": "smart pointer",
    "std::weak_ptr<int> a;": "smart pointer",
    "std::map<int, int>::iterator a;": "contains a pointer",
    "std::function<void()> a;": "has a destructor.* lockstep::Hosted<T>",
    "std::any a;": "has a destructor",
    "std::atomic<int> a;": "an atomic or a lock",
    "std::mutex a;": "an atomic or a lock",
    "std::complex<double> a;": "LOCKSTEP_FIELDS",
    "std::bitset<8> a;": "private fields.* lockstep::Hosted<T>",
    "__attribute__((vector_size(16))) float a;": "SIMD vector",
    "const int& a = first;": "a reference",
    "int& a = first;": "a reference",
    "union { int a; float b; };": "anonymous union.* LOCKSTEP_FIELDS",
    "struct Id { explicit Id(int); int n; } a;": "without a default constructor",
    "class Book { std::map<int, int> levels; } a;": "keep it in a lockstep::Hosted<T>",
}
# The members of a class with a constructor, the list in its LOCKSTEP_FIELDS, and a part of the message.
FAULTY_DECLARATIONS = [
    ("float x, y, z;", "x, y", "does not account for the bytes"),
    ("float x, y;", "x, y, y", "does not account for the bytes"),
    ("long x; int y; bool in_the_gap;", "x, y", "does not account for the bytes"),
    ("long x; int y; private: bool in_the_gap;", "x, y", "does not account for the bytes"),
    ("short* x;", "x", "contains a pointer"),
    ("int file; std::string path;", "file, path", "not a plain value"),
]


def test_each_faulty_type_gets_its_own_reason(compile_source):
    cases = [(f"struct @ {{ int first; {fields} int last; }};", reason) for fields, reason in FAULTY_FIELDS.items()]
    for members, listed, reason in FAULTY_DECLARATIONS:
        cases.append((f"struct @ {{ @(); {members} }}; LOCKSTEP_FIELDS(@, {listed});", reason))
    source = "".join(f"#include <{name}>\n" for name in "any atomic bitset complex mutex variant".split())
    for number, (code, _) in enumerate(cases):
        source += f'{code} static_assert(check_state<@>());\nstatic_assert(false, "end of case");\n'.replace(
            "@", f"Case{number}"
        )
    reports = re.split("error: .*end of case", compile_source(source).stderr)
    for (code, reason), report in zip(cases, reports[:-1], strict=True):
        messages = re.findall("error: .*lockstep: (.*)", report)
        assert len(messages) == 1 and re.search(reason, messages[0]), f"{code}\n{report}"
