"""Lists of payments as people save them: the same payments, or a message that names the line."""

from hashlib import sha256
from itertools import permutations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import mbi
from mbi.pay_run import payment_list
from mbi.pay_run.payment_list import Payment, PaymentList, memo_problem, read_payments
from mbi.pay_run.run import PayRun
from mbi.pay_run.written_amounts import AmountColumn

A, B, C = (mbi.Key(bytes([number]) * 32).address for number in range(3))
MYR = "issuer/MYR"
CLEAN = f"to,amount,memo\n{A},1250.50,Café wages\n{B},3500.00,May\n"
EXPECTED = [(A, 125050, "Café wages"), (B, 350000, "May")]


def read(text: str | bytes, decimals: int = 2, *, is_stated: bool = False) -> list[Payment]:
    data = text.encode() if isinstance(text, str) else text
    return read_payments(data, AmountColumn(decimals, is_stated=is_stated), MYR).payments


def read_list(text: str, *ignored: str) -> PaymentList:
    return read_payments(text.encode(), AmountColumn(2, is_stated=False), MYR, ignored)


def refusal(text: str | bytes) -> str:
    with pytest.raises(mbi.UsageError) as raised:
        read(text)
    return str(raised.value)


def semicolons(first: str, second: str) -> str:
    return f"to;amount;memo\n{A};{first};Café wages\n{B};{second};May\n"


FORMS: dict[str, str | bytes] = {
    "clean": CLEAN,
    "byte-order mark": "\ufeff" + CLEAN,
    "Windows line ends": CLEAN.replace("\n", "\r\n"),
    "old Mac line ends": CLEAN.replace("\n", "\r"),
    "no final line end": CLEAN.rstrip(),
    "tabs": CLEAN.replace(",", "\t"),
    "semicolons": semicolons("1250.5", "3500"),
    "decimal commas": semicolons("1250,50", "3500"),
    "points for thousands": semicolons("1.250,50", "3.500,00"),
    "spaces for thousands": semicolons("1\u202f250,50", "3 500"),
    "apostrophes for thousands": semicolons("1'250.50", "3\u2019500.00"),
    "exponents with all digits": semicolons("1,25050E+03", "3,500000e+3"),
    "surplus zeros": semicolons("1250.5000", "03500.000"),
    "commas for thousands": f'to,amount,memo\n{A},"1,250.50",Café wages\n{B},"3,500.00",May\n',
    "all quoted": '"' + CLEAN.replace(",", '","').replace("\n", '"\n"')[:-1],
    "all quoted, semicolons": '"' + CLEAN.replace(",", '";"').replace("\n", '"\n"')[:-1],
    "padded": CLEAN.replace(",", " \u00a0, ").replace("May", ' "May" '),
    "other headings": CLEAN.replace("to,amount,memo", " Address ,AMOUNT,Memo"),
    "other order": f"memo,amount,to\nCafé wages,1250.50,{A}\nMay,3500,{B}\n",
    "other columns": f'id,to,name,amount,memo,\n1,{A},"Lee, A",1250.5,Café wages,\n'
    f'2,{B},"two\nlines",3500,May,\n',
    "title": f'sep=,\n"Wages" for May 2031\nPayer,{C}\n\n,,\n{CLEAN}',
    "empty rows": CLEAN.replace("\n", "\n\n,,\n  \n"),
    "total": f"{CLEAN}Total,4750.50,\n",
    "total elsewhere": f'{CLEAN}\n,"4,750.50",JUMLAH BESAR:\n\nPrepared by,the clerk\n',
    "capitals": CLEAN.replace(A, A.upper()),
    "decomposed accent": CLEAN.replace("é ", "e\u0301\u00a0"),
    "another encoding in an unused cell": f"name,{CLEAN}".replace("\nmbi", "\nX,mbi")
    .encode()
    .replace(b"X", b"Jos\xe9"),
}


@pytest.mark.parametrize("text", FORMS.values(), ids=list(FORMS))
def test_ordinary_forms_give_the_same_payments(text: str | bytes) -> None:
    assert [payment[1:] for payment in read(text)] == EXPECTED


@pytest.mark.parametrize(
    ("row", "message"),
    [
        (f"{C},1,250.00,June", "this line has 4"),
        (f"{C},100", "this line has 2"),
        (f"{C};100;June", "this line has 1"),
        (f"{C},1,250.00", "could be one amount, '1,250.00'"),
        (f"{C},1,250", "could be one amount"),
        (f"{C},1250,50", "could be one amount"),
        (f"{C},1.250.000,00", "could be one amount"),
        (f'{C},"1,250",', "two readings"),
        (f"{C},1.250,", "two readings"),
        (f'{C},"12,50",', "decimal comma, but that of line 2 for a decimal point"),
        (f"{C},1.250.000,", "decimal comma, but that of line 2"),
        (f"{C},1250.505,", "more than the asset's 2 decimals"),
        *(
            (f'{C},"{amount}",', "expected an amount")
            for amount in ("1e3", "1.2E+3", "-5", "+5", "(5)", "RM5", "$5", "5%", "1,25.0", "٥")
        ),
        (f"{C},1.2505E+03,", "an exponent"),
        (f"{C},{'9' * 5000},", "expected an amount"),
        (f"{C},{'9' * 25},", "is above"),
        (f"{C},0.00,", "is 0"),
        (f"{C},,June", "amount is missing"),
        (",100,June", "address is missing"),
        (",#N/A,", "address is missing"),
        ("bob,100,", "expected an address"),
        ("100,,", "expected an address"),
        ("mbi1abc,,", "expected an address"),
        (f"{C[:-1]}x,100,", "wrong checksum"),
        (f"{A.upper()},100,", "also in line 2"),
        (f"{C},100,{'x' * 300}", "memo: expected at most 256 bytes"),
        (f'{C},100,"a\nb"', "memo: character U+000A"),
        *(
            (row.format(error), "is a spreadsheet's error value")
            for error in ("#N/A", "#REF!", "#DIV/0!", "#NAME?", "#WERT!", "Err:502", "#####")
            for row in ("{0},{0},", "{},,", C + ",{},", "Total,{},")
        ),
        ("Total,4750.51,", "the total is 4750.51, but the payments add up to 4750.50"),
        (f"Total,4750.50,\n{C},100,", "only the last line"),
        (",4750.50,", "address is missing"),
    ],
)
def test_bad_line_is_named(row: str, message: str) -> None:
    (_, problem) = refusal(CLEAN + row).split("\n")
    assert problem.startswith("line 4: ")
    assert message in problem


def test_only_a_memo_that_a_spreadsheet_has_damaged_is_refused() -> None:
    for memo in ("2.03102E+11", "2,03102E+11", "1e+15", "2.03102E+011"):
        assert "a spreadsheet has rounded" in str(memo_problem(memo))
    assert "a spreadsheet's error value" in str(memo_problem("#N/A"))
    for memo in ("24E-001", "2E-01", "24E+001", "2E+1", "2027E+11", "1.5E-0007", ""):
        assert memo_problem(memo) is None


def test_point_before_three_digits_is_decimal_only_with_three_stated_places() -> None:
    assert read(f"to;amount\n{A};1.250", 3, is_stated=True)[0].amount == 1250
    assert read(f"to;amount\n{A};0.250", 3)[0].amount == 250
    for amount, decimals, is_stated in (
        ("1.250", 3, False),
        ("1,250", 3, True),
        ("1.250", 2, True),
    ):
        with pytest.raises(mbi.UsageError, match="two readings"):
            read(f"to;amount\n{A};{amount}", decimals, is_stated=is_stated)


def test_number_after_an_amount_is_accepted_if_it_cannot_continue_it() -> None:
    for text in (
        f"to,amount,id\n{A},1250.00,250",
        f"to,amount,year\n{A},1250,2031",
        f"to;amount;id\n{A};1250;50",
    ):
        assert read(text)[0].amount == 125000


def test_all_bad_lines_are_reported_with_the_numbers_that_a_spreadsheet_shows() -> None:
    start = f'Wages\n\nname,to,amount\n"two\nlines",{A},1\n'
    problems = refusal(start + "x,bob,1\n" * 25).split("\n")[1:]
    assert [text.partition(":")[0] for text in problems[:-1]] == [f"line {n}" for n in range(5, 25)]
    assert problems[-1] == "and 5 more"
    assert read(start)[0].line == 4


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no line has the headings"),
        (f"{A},100\n", "no line has the headings"),
        (f"Amount\nName;Address;Net pay\nA;{A};1", 'line 2 lacks the heading "amount"'),
        (f"Account,Amount\n{A},1", 'line 1 lacks the heading "to"'),
        (CLEAN.encode("utf-16"), '"CSV UTF-8"'),
        (CLEAN.encode("cp1252"), "line 2: 'Caf\ufffd wages' has a character in another encoding"),
        ("to,amount\n\n", "no payments"),
        (f"to,amount,address\n{A},1,{B}", 'more than one column "to" or "address"'),
        (f"to,amount,memo,Memo\n{A},1,a,b", 'more than one column "memo"'),
        (f"{C},100,\n{CLEAN}", "line 1: this payment is above the header"),
        (f"{C};100\n{CLEAN}", "line 1: this payment is above the header"),
        (
            f'to,amount,name\n{A},1,"Al\n{B},2,Bo\n',
            "line 2 has a quotation mark that is not closed",
        ),
        (f'to,amount\n{A},"1,25', "line 2 has a quotation mark that is not closed"),
        (f'to,amount,name\n{A},1,"Al\n{B},2,Bo"\n', "line 2: a quotation mark is not closed"),
        (f'name,to,amount\n"Al,{A},1\nBo",{B},2\n', "line 2: a quotation mark is not closed"),
        (f"name,to,amount\nAl,{A},1\n{B},2\n", "line 3: the header has 3 cells"),
        (f"{CLEAN}{'x' * 200_000}", "line 4 has"),
    ],
    ids=lambda value: value[:20],
)
def test_unusable_file_is_refused_with_its_cause(text: str | bytes, message: str) -> None:
    assert message in refusal(text)


def test_limit_on_payments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(payment_list, "PAYMENTS_MAX", 2)
    assert len(read(FORMS["total"])) == 2
    assert "more than 2 payments" in refusal(f"{CLEAN}{C},1,")


# --- Other columns --------------------------------------------------------------------------------


def with_column(heading: str, first: str, second: str) -> str:
    return f"to,amount,{heading}\n{A},1.00,{first}\n{B},2.00,{second}\n"


@pytest.mark.parametrize(
    ("heading", "first", "second", "message"),
    [
        *(
            (heading, "MYR", "USD", "line 3 has 'USD', but would be paid in issuer/MYR")
            for heading in (
                "currency", "Currency Code", "CURRENCYCODE", "CCY", "assetId", "token_address",
                "Mata Wang", "Jenis Wang", "MATAWANG", "Aset",
            )
        ),
        ("asset", MYR, "bank/MYR", "line 3 has 'bank/MYR'"),
        *(("Unit", "RM", unit, "whole units") for unit in ("sen", "Cents", "in cents", "USD")),
        ("amount_unit", "SEN", "SEN", "line 2 has 'SEN'"),
        *(
            (heading, "yes", "", "both would be paid; remove the rows that must not be paid")
            for heading in (
                "status", "PaymentStatus", "Approved?", "isPaid", "already_paid", "Cancelled",
                "Payable", "Sah", "Tangguh",
                "Pay?", "Status Bayaran", "Diluluskan", "Kelulusan", "Sudah Dibayar", "Batal",
            )
        ),
        *((heading, "ok", "Batal", "line 3 has 'Batal'") for heading in ("Remarks", "State", "")),
        ("status", "CANCELLED", "CANCELLED", "line 2 has 'CANCELLED', but would be paid"),
        *(
            (heading, value, value, "not be paid, but keep those that this run has paid")
            for heading, values in {
                "Paid": ("yes", "TRUE", "x", "Y", "1", "✓", "Done", "paid"),
                "Paid (Y/N)": ("Y",),
                "Transferred": ("yes", "1", "Transferred"),
                "Salary credited": ("Yes", "✓"),
                "Pay (Yes/No)": ("No",),
                "On hold": ("yes",),
                "Do not pay": ("X",),
                "Not approved": ("yes",),
                "Not yet paid": ("no",),
                "Ineligible": ("TRUE",),
                "Approved": ("no", "FALSE", "0", "not yet", "Pending", "Suspended"),
                "Approval status": ("N", "Pending"),
                "To be paid": ("no",),
                "Status": (
                    "Suspended", "Not approved", "NOT_YET_APPROVED", "Inactive", "in-active",
                    "Paid", "Already paid", "Approved - on hold", "Pending approval", "Don't pay",
                    "Digantung", "Tidak Aktif", "Tidak sah", "Belum diluluskan", "Sudah dibayar",
                ),
                "Status Bayaran": ("Berjaya", "Successful"),
                "Remarks": ("Already paid",),
                "Dibayar": ("Ya", "Sudah"),
                "Diluluskan": ("Tidak", "Belum"),
                "Tidak Layak": ("Ya",),
                "Belum Bayar": ("Tidak",),
            }.items()
            for value in values
        ),
        ("Unit", "RM'000", "RM'000", "whole units"),
        ("approved", "#N/A", "#N/A", "the spreadsheet's error '#N/A'"),
        *(
            (heading, "", "IC 1", "such as 'IC 1', or to finish a run that has published them")
            for heading in (
                "Reference", "Payment reference", "walletAddressMemo", "Ref. No.", "REFNO",
                "memo2", "No. Rujukan",
            )
        ),
    ],
)  # fmt: skip
def test_column_that_may_contradict_the_payments_is_refused_unless_ignored(
    heading: str, first: str, second: str, message: str
) -> None:
    text = with_column(heading, first, second)
    assert message in refusal(text)
    assert "add --ignore-column " in refusal(text)
    payments = read_list(text, heading.swapcase()).payments
    assert [payment[1:] for payment in payments] == [(A, 100, ""), (B, 200, "")]


@pytest.mark.parametrize(
    ("heading", "first", "second"),
    [
        ("currency", "myr", "RM"),
        ("token", "", "Issuer/MYR"),
        ("unit", "Finance", "Minor works"),
        ("Unit", "RM", "MYR"),
        ("status", "Approved", "APPROVED"),
        ("Credited to", "Maybank 5140", "Berjaya 5140-12-3456"),
        ("Credited to", "", "12 Marina Bank"),
        ("Shares held", "1", "25000"),
        ("Shares held", "1", "0"),
        *(
            (heading, value, value)
            for heading, values in {
                "Paid": ("no", "FALSE", "0", "", "Not yet", "Pending", "Not paid"),
                "Approved": ("yes", "x", "TRUE", "Done"),
                "Approval No.": ("1",),
                "Pay date": ("2031-02-25", ""),
                "Approved on": ("2031-02-25",),
                "Paid days": ("26", ""),
                "Paid time off": ("7.5",),
                "Date paid": ("", "0"),
                "Amount paid": ("1.250.000", "46047"),
                "Unpaid days": ("",),
                "Overtime pay": ("",),
                "Valid until": ("", "2031-02-25"),
                "Status Pekerja": ("",),
                "Not paid": ("yes",),
                "Cancelled": ("no",),
                "Unpaid leave": ("0",),
                "Pay status": ("Pending",),
                "Status": (
                    "Pending", "Active", "Unpaid", "Not paid", "To be paid", "Ready to pay", "OK",
                    "Approved - not yet paid", "Lulus", "Belum dibayar", "Belum bayar", "Aktif",
                ),
                "Status Bayar": ("Belum",),
                "Dibayar": ("Tidak",),
            }.items()
            for value in values
        ),
        ("reference", "", ""),
        *(
            (heading, "Perak", "#N/A")
            for heading in (
                "Name", "id", "Department", "State", "Account holder", "Basic pay", "Preference",
                "Community", "Notes", "Nama Penerima", "Jabatan", "",
            )
        ),
    ],
)  # fmt: skip
def test_harmless_column_is_allowed(heading: str, first: str, second: str) -> None:
    assert len(read(with_column(heading, first, second))) == 2


@pytest.mark.parametrize(
    ("heading", "first", "second"),
    [
        *(
            (heading, "2031-01-25", "2031-01-25")
            for heading in ("Date paid", "Cancelled on", "Paid", "Tarikh Dibayar", "Refunded on")
        ),
        *(
            ("PaidAt", date, "24/1/31")
            for date in ("25.01.2031 09:30", "25-Jan-31", "January 25 2031", "3 Ogos", "47872")
        ),
        *((heading, "", "25JAN2031") for heading in ("Date paid", "Refunded on")),
        ("Date paid", "Sept 3", "not yet"),
        *(("Date paid", "", date) for date in ("25/2", "25 02 2031", "25th Feb", "25hb Mac")),
        ("Date transferred", "25/2", "25/2"),
        *((heading, "", "") for heading in ("Approved", "Approved by", "Diluluskan", "Pay (Y/N)")),
        ("Approved", "-", "-"),
        ("Approved", "\u2013", ""),
    ],
)
def test_column_that_may_forbid_every_row_must_be_renamed(
    heading: str, first: str, second: str
) -> None:
    message = refusal(with_column(heading, first, second))
    assert f"column '{heading}': " in message
    assert "delete the column, or rename it" in message
    assert "--ignore-column" not in message
    assert len(read(with_column("Note", first, second))) == 2


HEADINGS = (
    "Refunded on", "Date paid", "Transferred", "Salary credited", "Credited to", "Shares held",
    "Status", "Approved", "Basic pay", "Currency", "Unit", "Reference", "Remarks",
)  # fmt: skip
CELLS = (
    "", "-", "yes", "YES", "no", "0", "1", "47872", "2031-01-25", "3 Ogos", "Maybank 5140", "Batal",
    "Approved", "#REF!", "#ref!", "MYR", "USD", "sen",
)  # fmt: skip


@given(st.sampled_from(HEADINGS), st.lists(st.sampled_from(CELLS), min_size=2, max_size=3))
@example("Refunded on", ["", "2031-01-25"])
@example("Salary credited", ["no", "yes"])
@example("Status", ["#ref!", "#REF!"])
def test_order_of_the_rows_never_changes_the_verdict(heading: str, cells: list[str]) -> None:
    def verdict(rows: tuple[str, ...]) -> str:
        try:
            read("\n".join((f"to,amount,{heading}", *rows)))
        except mbi.UsageError as error:
            return "may be ignored" if "--ignore-column" in str(error) else "refused"
        return "paid"

    rows = [f"{to},1.00,{cell}" for to, cell in zip((A, B, C), cells, strict=False)]
    assert len(set(map(verdict, permutations(rows)))) == 1


def test_only_the_memo_is_published_and_it_can_be_ignored() -> None:
    text = f"to,amount,memo,reference\n{A},1.00,#12 May,IC 1\n"
    assert read(text)[0].memo == "#12 May"
    assert read_list(text, "memo", "reference").payments[0].memo == ""
    for ignored, message in (("memo", "rename it"), ("memmo", "no heading"), ("to", "cannot be")):
        with pytest.raises(mbi.UsageError, match=message):
            read_list(text, ignored)


def test_sheet_is_never_a_list() -> None:
    for heading in ("mbi_outcome", "MBI_Time"):
        with pytest.raises(mbi.UsageError, match="it is a sheet of outcomes"):
            read_list(with_column(heading, "paid", "paid"), heading)


def test_postal_address_can_be_ignored() -> None:
    assert read_list(with_column("Address", "Ipoh", "Kulim"), "address").payments[0].to == A


def test_ignored_rows_and_columns_are_reported() -> None:
    text = f"Wages\n\nname,to,amount\n,{A},1\nBo,{B},2\nCy,to follow,\n,,\nTotal,,3\n"
    _, (column,), skipped, *_ = read_list(text)
    assert (column.number, column.heading, column.first_value, skipped) == (1, "name", "Bo", [1, 6])


def test_hash_of_a_list_never_changes() -> None:
    """Ledgers store it, so a run that one release began must have the same hash in the next."""
    rows = sorted([f"{A},125050\n", f"{B},350000\n"])
    expected = sha256("".join([f"{MYR}\n", *rows]).encode()).digest()
    for payments in (read(CLEAN), read(f"amount;to\n3500;{B}\n1250,5;{A.upper()}")):
        assert PayRun("may", C, MYR, payments).list_hash == expected
