"""``manage.py seed`` of the demo: the shop's, and a drawing for each product that has no picture."""

from django.core.files.base import ContentFile
from shop.management.commands import seed
from shop.models import Product

from demo.models import Picture

SHAPES = {
    "DK-BIND-12": '<path d="M122 74h76v46h-76z"/><path fill="none" d="M146 96l4-40q-14-28 10-28t10 28l4 40"/>',
    "DK-CLIP-100": '<path fill="none" d="M196 68h-76a9 9 0 0 0 0 18h82a16 16 0 0 0 0-32h-84a23 23 0 0 0 0 46h68"/>',
    "DK-SCISS": '<circle cx="116" cy="52" r="15"/><circle cx="116" cy="98" r="15"/>'
    '<path d="M130 59l90 42M130 91l90-42"/>',
    "DK-STAMP": '<path d="M150 60a19 19 0 1 1 20 0v24h30v24h-80V84h30z"/><path d="M126 118h68"/>',
    "DK-TAPE": '<path d="M150 101h72v14h-72z"/><circle cx="150" cy="73" r="42"/><circle cx="150" cy="73" r="22"/>',
    "Notebooks": '<rect x="125" y="25" width="74" height="100" rx="6"/><path d="M138 25v100M152 52h32M152 64h22"/>',
    "Planners": '<rect x="108" y="34" width="104" height="86" rx="6"/>'
    '<path d="M108 58h104M132 24v18M188 24v18M126 78h12m16 0h12m16 0h12M126 98h12m16 0h12"/>',
    "Pens": '<path d="M96 122l12-28 100-66q12-4 16 6t-4 16l-96 66zM108 94l16 22M178 48l16 21"/>',
    "Pencils": '<path d="M92 116l20-26 100-52 13 24-100 52zM112 90l13 24M196 47l13 24M119 102l83-43"/>',
    "Ink": '<path d="M146 28h28v26l26 14v54h-80V68l26-14z"/><path d="M146 46h28M138 84h44v22h-44z"/>',
    "Paper": '<rect x="102" y="38" width="116" height="76" rx="5"/><path d="M104 42l56 42 56-42"/>',
    "Desk": '<path d="M88 58h144v36H88z"/><path d="M112 58v18m24-18v11m24-11v18m24-18v11m24-11v18"/>',
}


class Command(seed.Command):
    """Saves the drawings through the default storage, as an upload is saved."""

    def handle(self, *args, **options):
        super().handle(*args, **options)
        for product in Product.objects.filter(picture=None):
            Picture(product=product).file.save(f"{product.sku.lower()}.svg", ContentFile(draw(product)))


def draw(product: Product) -> str:
    """Return an SVG of the product or its category, in a colour of its own."""
    shape = SHAPES.get(product.sku) or SHAPES.get(product.category, SHAPES["Paper"])
    hue = product.pk * 137 % 360
    return (
        '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 320 150">'
        f'<path d="M0 0h320v150H0z" fill="hsl({hue} 35% 90%)"/>'
        f'<g fill="hsl({hue} 45% 68%)" stroke="hsl({hue} 40% 26%)" stroke-width="3" stroke-linejoin="round" '
        f'stroke-linecap="round">{shape}</g></svg>'
    )
